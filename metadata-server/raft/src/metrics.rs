//! The metrics of the group. Their names are defined in `common::telemetry`.

use std::time::Duration;

use cairn_proto::protocol::progress::Progress;
use cairn_runtime::telemetry::metric_names as names;
use metrics::{counter, gauge, histogram};

use super::command_counts::CommandCounts;

/// Records a log sync that covered `entries` entries.
pub(super) fn log_synced(took: Duration, entries: u64) {
    histogram!(names::RAFT_LOG_FSYNC_SECONDS).record(took);
    if entries > 0 {
        counter!(names::RAFT_ENTRIES).increment(entries);
        histogram!(names::RAFT_ENTRIES_PER_FSYNC).record(entries as f64);
    }
}

/// Records that a batch of entries was applied.
pub(super) fn applied(took: Duration, counts: &CommandCounts, keys: usize) {
    counter!(names::NAMESPACE_WRITTEN_KEYS).increment(keys as u64);
    histogram!(names::NAMESPACE_APPLY_SECONDS).record(took);
    for ((operation, outcome), count) in &counts.0 {
        counter!(names::NAMESPACE_COMMANDS, "operation" => *operation, "outcome" => *outcome).increment(*count);
    }
}

/// Records a new maximum duration for the commands of an operation.
pub(super) fn slowest_command(operation: &'static str, took: Duration) {
    gauge!(names::NAMESPACE_SLOWEST_COMMAND_SECONDS, "operation" => operation).set(took);
}

/// Records how many seconds a member's wall clock is ahead of the local one. `None` means that this is unknown.
pub(super) fn clock_skew(peer: &str, ahead: Option<f64>) {
    gauge!(names::CLOCK_SKEW_SECONDS, "peer" => peer.to_owned()).set(ahead.unwrap_or(f64::NAN));
}

/// Records that an entry was proposed.
pub(super) fn proposed(commands: usize) {
    histogram!(names::RAFT_COMMANDS_PER_ENTRY).record(commands as f64);
}

/// Records a round of leadership confirmation that served `reads` reads.
pub(super) fn read_round(reads: usize) {
    histogram!(names::RAFT_READS_PER_ROUND).record(reads as f64);
}

/// Records a read that was served under the leader lease, without a round of heartbeats.
pub(super) fn lease_read() {
    counter!(names::RAFT_LEASE_READS).increment(1);
}

/// Records that a snapshot was `made`, `sent` or `installed`.
pub(super) fn snapshot(what: &'static str) {
    counter!(names::RAFT_SNAPSHOTS, "what" => what).increment(1);
}

/// Records how long the oldest entries of this server have waited.
pub(super) fn progress(own: &Progress) {
    for (step, wait_ms) in [("sync", own.sync_wait_ms), ("apply", own.apply_wait_ms)] {
        gauge!(names::RAFT_OLDEST_WAIT_SECONDS, "step" => step, "directory" => own.directory.clone())
            .set(Duration::from_millis(wait_ms));
    }
}

/// Records the term, role and log positions of this server.
pub(super) fn position(term: u64, leads: bool, applied: u64, committed: u64, last: u64) {
    gauge!(names::RAFT_TERM).set(term as f64);
    gauge!(names::RAFT_LEADER).set(if leads { 1.0 } else { 0.0 });
    gauge!(names::RAFT_APPLIED_INDEX).set(applied as f64);
    gauge!(names::RAFT_COMMITTED_INDEX).set(committed as f64);
    gauge!(names::RAFT_LAST_INDEX).set(last as f64);
}
