//! Formats snapshots, their directories and schedules as text and as JSON. The JSON field names are a stable interface:
//! fields may be added, but are never renamed.

use cairn_admin::cluster_report::{bytes, counted};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::snapshots::{Schedule, SnapshotDirectory, SnapshotStatus, VisibleSnapshot, is_for_watch};
use serde::Serialize;

use super::interval;
use crate::output;

/// A snapshot as it is printed.
#[derive(Serialize)]
pub(super) struct SnapshotView {
    pub(super) id: u64,
    uuid: String,
    pub(super) name: String,
    /// The time of the creation, in seconds since 1970.
    created_s: i64,
    /// Whether a schedule created the snapshot. A client knows this only for the snapshots that it manages.
    scheduled: Option<bool>,
    /// The number of holds. A client counts only its own.
    pub(super) holds: usize,
}

impl SnapshotView {
    pub(super) fn of(SnapshotStatus { id, uuid, name, created, is_scheduled }: SnapshotStatus) -> Self {
        let scheduled = Some(is_scheduled);
        Self { id: id.0, uuid: uuid.to_string(), name, created_s: created.seconds, scheduled, holds: 0 }
    }

    pub(super) fn of_unknown_origin(VisibleSnapshot { id, uuid, name, created, .. }: &VisibleSnapshot) -> Self {
        let name = String::from_utf8_lossy(name.as_bytes()).into_owned();
        Self { id: id.0, uuid: uuid.to_string(), name, created_s: created.seconds, scheduled: None, holds: 0 }
    }

    /// Returns the name and the ID, for use in a sentence.
    pub(super) fn title(&self) -> String {
        format!("snapshot {} (ID {})", Printable(&self.name), self.id)
    }
}

/// A directory with its snapshots. A client knows neither the schedule nor what the snapshots retain.
#[derive(Default, Serialize)]
pub(super) struct DirectoryView {
    pub(super) inode: u64,
    /// The path, or null if the directory has been removed.
    pub(super) path: Option<String>,
    /// The number of old versions of metadata records that are stored for the snapshots.
    retained_records: Option<u64>,
    /// The file data that these records reference, before replication.
    retained_bytes: Option<u64>,
    schedule: Option<Schedule>,
    /// The snapshots, oldest first.
    pub(super) snapshots: Vec<SnapshotView>,
}

impl DirectoryView {
    pub(super) fn of((directory, snapshots): (SnapshotDirectory, Vec<SnapshotStatus>)) -> Self {
        Self {
            inode: directory.directory.0,
            path: directory.path.as_deref().map(output::directory_text),
            retained_records: Some(directory.history.records),
            retained_bytes: Some(directory.history.data_bytes),
            schedule: directory.schedule,
            snapshots: snapshots.into_iter().map(SnapshotView::of).collect(),
        }
    }

    pub(super) fn for_client(inode: InodeId, path: Option<&[u8]>, snapshots: Vec<SnapshotView>) -> Self {
        Self { inode: inode.0, path: path.map(output::directory_text), snapshots, ..Self::default() }
    }

    pub(super) fn text(&self) -> String {
        let title = match &self.path {
            Some(path) => Printable(path).to_string(),
            None => format!("removed directory {}", self.inode),
        };
        let retained = match self.retained_records.zip(self.retained_bytes) {
            Some((records, size)) => format!(", {} and {} retained", counted(records, "record"), bytes(size)),
            None => String::new(),
        };
        let mut lines = vec![format!("{title}: {}{retained}", counted(self.snapshots.len() as u64, "snapshot"))];
        lines.extend(self.schedule.iter().map(|schedule| format!("  schedule: {}", schedule_text(schedule))));
        let width = self.snapshots.iter().map(|snapshot| snapshot.id.to_string().len()).max().unwrap_or(0);
        for SnapshotView { id, uuid, name, created_s, scheduled, holds } in &self.snapshots {
            let created = Timestamp { seconds: *created_s, nanos: 0 };
            let origin = scheduled.map_or("other", |scheduled| if scheduled { "scheduled" } else { "manual" });
            let origin = if uuid.parse().is_ok_and(is_for_watch) { "temporary" } else { origin };
            let held = if *holds > 0 { "  (held)" } else { "" };
            lines.push(format!("  ID {id:<width$}  {created}  {origin:9}  {}{held}", Printable(name)));
        }
        lines.join("\n")
    }
}

/// Describes a schedule, without the rules that keep nothing.
pub(super) fn schedule_text(schedule: &Schedule) -> String {
    let Schedule { every_s, keep_last, hourly, daily, weekly, monthly } = *schedule;
    let rules = [(keep_last, "newest"), (hourly, "hourly"), (daily, "daily"), (weekly, "weekly"), (monthly, "monthly")];
    let used = rules.into_iter().filter(|(count, _)| *count > 0).map(|(count, rule)| format!("{count} {rule}"));
    format!("every {}, keeping {}", interval::text(every_s), Vec::from_iter(used).join(", "))
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{SnapshotId, SnapshotUuid};
    use cairn_proto::protocol::snapshots::HistorySize;
    use serde_json::json;

    use super::*;

    const CREATED: Timestamp = Timestamp { seconds: 1_799_032_205, nanos: 0 };

    fn view(path: Option<&[u8]>, schedule: Option<Schedule>, snapshots: &[(u64, &str, bool)]) -> DirectoryView {
        let (path, history) = (path.map(<[u8]>::to_vec), HistorySize { records: 3, data_bytes: 2048 });
        let directory =
            SnapshotDirectory { directory: InodeId(17), path, snapshots: snapshots.len() as u64, history, schedule };
        let status = |&(id, name, is_scheduled): &(u64, &str, bool)| SnapshotStatus {
            id: SnapshotId(id),
            uuid: SnapshotUuid(1),
            name: name.to_owned(),
            created: CREATED,
            is_scheduled,
        };
        DirectoryView::of((directory, snapshots.iter().map(status).collect()))
    }

    #[test]
    fn a_directory_is_printed_with_its_schedule_and_snapshots() {
        let schedule = Schedule { every_s: 600, keep_last: 12, hourly: 0, daily: 30, weekly: 0, monthly: 0 };
        let view = view(Some(b"/a\nb"), Some(schedule), &[(9, "x\u{202e}", false), (10, "y", true)]);
        let expected = [
            "/a\\nb: 2 snapshots, 3 records and 2.0 KiB retained".to_owned(),
            "  schedule: every 10m, keeping 12 newest, 30 daily".to_owned(),
            format!("  ID 9   {CREATED}  manual     x\\u{{202e}}"),
            format!("  ID 10  {CREATED}  scheduled  y"),
        ];
        assert_eq!(view.text(), expected.join("\n"));
        let expected = json!({ "every_s": 600, "keep_last": 12, "hourly": 0, "daily": 30, "weekly": 0, "monthly": 0 });
        assert_eq!(serde_json::to_value(&view).unwrap()["schedule"], expected);
    }

    #[test]
    fn a_removed_directory_is_shown_by_its_number() {
        let view = view(None, None, &[(9, "x", false)]);
        assert!(view.text().starts_with("removed directory 17: 1 snapshot, "), "{}", view.text());
        let expected = json!({
            "inode": 17, "path": null, "retained_records": 3, "retained_bytes": 2048, "schedule": null,
            "snapshots": [{
                "id": 9, "uuid": "00000000-0000-0000-0000-000000000001", "name": "x", "created_s": 1_799_032_205,
                "scheduled": false, "holds": 0,
            }],
        });
        assert_eq!(serde_json::to_value(&view).unwrap(), expected);
    }
}
