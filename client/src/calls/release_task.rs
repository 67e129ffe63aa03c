//! Marks the tasks that release leases, and detects waits that could make two clients deadlock.
//!
//! Other clients wait for a release, so a release may wait only for servers and for short timers. It must not wait for
//! anything that a call can hold while that call waits for another client. A single such wait is reported, even though
//! a deadlock also needs the opposite wait on another client.

use cairn_runtime::telemetry::metric_names::MOUNT_FORBIDDEN_WAITS;

tokio::task_local! {
    static RELEASING: ();
}

/// Runs work that other clients are waiting for. Tasks that the work spawns are not marked.
pub fn as_release<F: Future>(work: F) -> impl Future<Output = F::Output> {
    RELEASING.scope((), work)
}

/// Returns whether the current task runs under [`as_release`].
pub(crate) fn is_release() -> bool {
    RELEASING.try_with(|()| ()).is_ok()
}

/// Declares that the caller is about to wait for `resource`, which a release must never wait for. In a release, this
/// logs and counts the violation. The caller continues in either case.
pub fn forbid_in_release(resource: &'static str) {
    if is_release() {
        metrics::counter!(MOUNT_FORBIDDEN_WAITS).increment(1);
        tracing::error!(resource, "forbidden wait while releasing a lease; this is a bug, please report it");
    }
}
