//! Reports the snapshots of directories and what they retain, as text and as JSON. The JSON field names are a stable
//! interface: fields may be added but never renamed.

use std::fmt;

use cairn_proto::protocol::snapshots::SnapshotSummary;
use serde::Serialize;

use crate::cluster_report::text::{bytes, counted};

/// The totals over all directories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SnapshotsView {
    /// The number of snapshots.
    count: u64,
    /// The number of directories that have snapshots.
    directories: u64,
    /// The number of directories that have a schedule.
    schedules: u64,
    /// The number of old versions of metadata records that are stored for snapshots.
    retained_records: u64,
    /// The file data that these records reference, before replication.
    retained_bytes: u64,
    /// Whether the cluster is still releasing what deleted snapshots have retained.
    releasing: bool,
}

impl SnapshotsView {
    /// Converts the leader's summary.
    pub fn of(summary: SnapshotSummary) -> Self {
        let SnapshotSummary { snapshots, directories, schedules, history, is_releasing } = summary;
        let (retained_records, retained_bytes) = (history.records, history.data_bytes);
        Self { count: snapshots, directories, schedules, retained_records, retained_bytes, releasing: is_releasing }
    }

    /// Returns whether any directory has a snapshot.
    pub(crate) fn exist(&self) -> bool {
        self.count > 0
    }

    /// Returns whether snapshots retain data that the live files no longer have.
    pub(crate) fn has_history(&self) -> bool {
        self.retained_bytes > 0
    }
}

/// Writes nothing for a cluster that does not use snapshots.
impl fmt::Display for SnapshotsView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return Ok(());
        }
        match (self.count, self.directories) {
            (0, _) => write!(f, "snapshots none")?,
            (count, 1) => write!(f, "snapshots {count} of 1 directory")?,
            (count, directories) => write!(f, "snapshots {count} of {directories} directories")?,
        }
        if self.schedules > 0 {
            write!(f, ", {}", counted(self.schedules, "schedule"))?;
        }
        write!(f, ", {} and {} retained", counted(self.retained_records, "record"), bytes(self.retained_bytes))?;
        writeln!(f, "{}", if self.releasing { ", cleaning up after a deletion" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::snapshots::HistorySize;

    use super::*;

    #[test]
    fn snapshots_are_reported_only_if_they_are_used() {
        let text = |summary| SnapshotsView::of(summary).to_string();
        assert_eq!(text(SnapshotSummary::default()), "");
        let history = HistorySize { records: 12, data_bytes: 2048 };
        let used = SnapshotSummary { snapshots: 3, directories: 2, schedules: 1, history, is_releasing: false };
        assert_eq!(text(used), "snapshots 3 of 2 directories, 1 schedule, 12 records and 2.0 KiB retained\n");
        let deleted = SnapshotSummary { history, is_releasing: true, ..SnapshotSummary::default() };
        assert_eq!(text(deleted), "snapshots none, 12 records and 2.0 KiB retained, cleaning up after a deletion\n");
        let expected = serde_json::json!({
            "count": 3, "directories": 2, "schedules": 1, "retained_records": 12, "retained_bytes": 2048,
            "releasing": false,
        });
        assert_eq!(serde_json::to_value(SnapshotsView::of(used)).unwrap(), expected);
    }
}
