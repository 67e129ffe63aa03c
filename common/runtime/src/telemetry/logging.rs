//! Sets up logging. Each event is written to stderr as one line with a UTC timestamp. `CAIRN_LOG` sets the filter, in
//! the syntax of `RUST_LOG` (`info`, `debug`, `cairn_net=trace,info`), and `CAIRN_LOG_FORMAT=json` selects JSON
//! lines.
//!
//! The levels are used as follows:
//!
//! - error: an operator must act.
//! - warn: the system handled a problem that an operator should know about.
//! - info: the state changed, for example at startup or when the leader or the membership changes.
//! - debug: individual requests.
//! - trace: individual packets and Raft log entries.

use std::io::{self, Write};

use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::time::SystemTime;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::harmless_errors::HarmlessErrors;
use super::{log_thread, panics, prometheus, stderr};
use cairn_proto::printable::{Printable, PrintableJson};

/// The default filter suppresses openraft's replication warnings. openraft logs two warnings for every entry that it
/// cannot send to a dead member. That amounts to 60,000 lines per minute about a failure that the cluster status
/// already shows. The filter also silences s3s, which logs every missing object as an error.
const DEFAULT_FILTER: &str = "info,openraft::core::heartbeat=error,openraft::replication=error,\
                              openraft::engine::handler::replication_handler=error,s3s=off";

/// Starts logging and metrics. Every daemon calls this first. `program` and `name` appear in the first log line and as
/// labels on every metric. A second call in the same process has no effect.
pub fn init(program: &'static str, name: &str) {
    let requested = std::env::var("CAIRN_LOG").unwrap_or_else(|_| DEFAULT_FILTER.to_owned());
    let (filter, invalid) = match EnvFilter::try_new(with_split_crates(&requested)) {
        Ok(filter) => (filter, None),
        Err(error) => (EnvFilter::new(DEFAULT_FILTER), Some(error)),
    };
    let json = std::env::var("CAIRN_LOG_FORMAT").is_ok_and(|format| format == "json");
    // The default timer writes RFC 3339 in UTC.
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(EscapedEvent { json, level: Level::INFO })
        .with_timer(SystemTime);
    let started = if json {
        lines.json().finish().with(HarmlessErrors).try_init()
    } else {
        lines.with_ansi(false).finish().with(HarmlessErrors).try_init()
    };
    prometheus::install(program, name);
    if started.is_ok() {
        panics::log_and_count(json);
        tracing::info!(program, name, version = crate::program_version::text(), pid = std::process::id(), "starting");
        if let Some(error) = invalid {
            tracing::warn!(%error, "CAIRN_LOG={requested:?} is not a valid filter; logging at level info");
        }
    }
}

/// Crates of older versions whose names may still appear in a log filter. Each of these crates has since been split,
/// and is listed with the crates that now contain its code.
const SPLIT_CRATES: [(&str, &[&str]); 2] = [
    ("cairn_common", &["cairn_proto", "cairn_runtime", "cairn_net", "cairn_admin", "cairn_client::cluster"]),
    ("cairn_mount", &["cairn_client"]),
];

/// Modules of older versions whose paths may still appear in a log filter, and their current paths.
const MOVED_MODULES: [(&str, &str); 4] = [
    ("cairn_meta::raft", "cairn_meta_raft"),
    ("cairn_meta::stalls", "cairn_meta_raft::stalls"),
    ("cairn_meta::storage::rocksdb_engine", "cairn_meta_raft::rocksdb_engine"),
    ("cairn_meta::storage", "cairn_meta_raft::rocksdb_engine"),
];

/// Modules that log and have moved one level down: their former parent, their directory in it, and their names.
const GROUPED_MODULES: &[(&str, &str, &[&str])] = &[
    ("cairn_client", "calls", &["detached_call", "release_task"]),
    ("cairn_client", "kernel", &["kernel_timeouts"]),
    ("cairn_client", "lifecycle", &["cache_choice", "startup"]),
    ("cairn_mount::fuse_adapter", "caches", &["kernel", "lock_waiters", "notifier"]),
    ("cairn_mount::fuse_adapter", "callers", &["procfs"]),
    ("cairn_mount::fuse_adapter", "handlers", &["listing_reply", "renames", "requests"]),
    ("cairn_mount::fuse_adapter", "handover", &["pause"]),
    ("cairn_mount::fuse_adapter", "locking", &["lock_queue"]),
    ("cairn_mount::fuse_adapter", "mounting", &["abilities", "mount", "remounts", "unmounting"]),
    ("cairn_mount::fuse_adapter", "overlayfs", &["overlays"]),
    ("cairn_mount::fuse_adapter", "snapshots", &["snapshot_entries"]),
];

/// Extends a log filter. If a directive names a crate in [`SPLIT_CRATES`], the function repeats the directive for each
/// crate that was split off from the named crate. The added directives come first, so the original directives override
/// them.
fn with_split_crates(filter: &str) -> String {
    let mut extended = String::new();
    for directive in filter.split(',') {
        let (target, level) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
        for (_, successors) in SPLIT_CRATES.iter().filter(|(former, _)| *former == target) {
            extended.extend(successors.iter().map(|successor| format!("{successor}{level},")));
        }
        let (parent, module) = target.rsplit_once("::").unwrap_or_default();
        let moves =
            GROUPED_MODULES.iter().filter(|(former, _, modules)| *former == parent && modules.contains(&module));
        extended.extend(moves.map(|(_, group, _)| format!("{parent}::{group}::{module}{level},")));
    }
    MOVED_MODULES.iter().fold(extended + filter, |filter, (former, current)| filter.replace(former, current))
}

/// Writes an event to stderr as one line without control characters, whatever its fields contain. The subscriber passes
/// each event in a single call.
struct EscapedEvent {
    json: bool,
    level: Level,
}

impl MakeWriter<'_> for EscapedEvent {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self { ..*self }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { level: *event.level(), ..*self }
    }
}

impl Write for EscapedEvent {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let line = if self.json { PrintableJson(&text).to_string() } else { Printable(&text).to_string() };
        match log_thread::running() {
            Some(thread) => thread.write(stderr::lines(self.level, &line)),
            None => stderr::write_lines(self.level, &line)?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a filter enables the debug events of the client library, and whether it enables those of the
    /// transport.
    fn debugs(filter: &str) -> (bool, bool) {
        let subscriber = tracing_subscriber::registry().with(EnvFilter::new(with_split_crates(filter)));
        tracing::subscriber::with_default(subscriber, || {
            let client = tracing::enabled!(target: "cairn_client::filesystem", Level::DEBUG);
            (client, tracing::enabled!(target: "cairn_net::transport", Level::DEBUG))
        })
    }

    #[test]
    fn filters_for_the_crates_of_earlier_releases_still_work() {
        assert_eq!(debugs("cairn_meta=debug,info"), (false, false));
        assert_eq!(debugs("cairn_mount=debug,info"), (true, false));
        assert_eq!(debugs("info,cairn_common"), (false, true));
        assert_eq!(debugs("cairn_client=info,cairn_mount=debug"), (false, false));
        let grouped = with_split_crates("cairn_client::startup=off");
        assert_eq!(grouped, "cairn_client::lifecycle::startup=off,cairn_client::startup=off");
        for (filter, expected) in [("cairn_meta", true), ("cairn_meta::raft::log", true), ("cairn_meta::stalls", false)]
        {
            let subscriber = tracing_subscriber::registry().with(EnvFilter::new(with_split_crates(filter)));
            let is_enabled = || tracing::enabled!(target: "cairn_meta_raft::log::writer", Level::DEBUG);
            assert_eq!(tracing::subscriber::with_default(subscriber, is_enabled), expected, "{filter}");
        }
    }
}
