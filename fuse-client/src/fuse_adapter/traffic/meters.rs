//! Metrics for the kernel's requests. Each metric is looked up only once, because looking up a metric by its labels
//! takes about as long as handling a fast request.

use std::sync::LazyLock;
use std::time::Duration;

use cairn_runtime::telemetry::metric_names::{MOUNT_OPERATION_SECONDS, MOUNT_OPERATIONS};
use metrics::{Counter, Histogram};

/// The operations whose metrics are cached, the most frequent first.
const OPERATIONS: [&str; 25] = [
    "lookup",
    "open",
    "read",
    "getattr",
    "write",
    "readdirplus",
    "readdir",
    "flush",
    "create",
    "getxattr",
    "setattr",
    "unlink",
    "mkdir",
    "rmdir",
    "rename",
    "readlink",
    "fsync",
    "fsyncdir",
    "link",
    "symlink",
    "mknod",
    "statfs",
    "listxattr",
    "setxattr",
    "lseek",
];

/// The metrics are created at the first request. If the process has a metrics recorder, the recorder is installed
/// before that request arrives.
static METERS: LazyLock<Vec<(&str, Meter)>> =
    LazyLock::new(|| OPERATIONS.iter().map(|operation| (*operation, Meter::of(operation))).collect());

struct Meter {
    ok: Counter,
    error: Counter,
    seconds: Histogram,
}

impl Meter {
    fn of(operation: &'static str) -> Self {
        Self {
            ok: metrics::counter!(MOUNT_OPERATIONS, "operation" => operation, "outcome" => "ok"),
            error: metrics::counter!(MOUNT_OPERATIONS, "operation" => operation, "outcome" => "error"),
            seconds: metrics::histogram!(MOUNT_OPERATION_SECONDS, "operation" => operation),
        }
    }

    fn count(&self, ok: bool, took: Duration) {
        if ok { &self.ok } else { &self.error }.increment(1);
        self.seconds.record(took);
    }
}

/// Records a completed request with its outcome and its duration.
pub(crate) fn count(operation: &'static str, ok: bool, took: Duration) {
    match METERS.iter().find(|(name, _)| *name == operation) {
        Some((_, meter)) => meter.count(ok, took),
        None => Meter::of(operation).count(ok, took),
    }
}
