//! Reports overdue schedules and received snapshots, as text and as JSON. The JSON field names are a stable interface:
//! fields may be added but never renamed.

use std::fmt;

use cairn_proto::printable::{Printable, escape_invalid};
use cairn_proto::protocol::snapshot_health::{DirectoryHealth, OverdueSchedule, ReceivingDirectory, SnapshotHealth};
use serde::Serialize;

use crate::cluster_report::text::{age, quantity};

/// The state of all schedules, and of all directories that receive snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SnapshotHealthView {
    /// The number of overdue schedules.
    pub overdue_schedules: u64,
    /// The number of directories that have received a snapshot or expect one.
    pub receiving_directories: u64,
    /// The number of directories whose next transfer is overdue.
    pub overdue_transfers: u64,
    /// The schedules that have been overdue for the longest time.
    pub schedules: Vec<OverdueScheduleView>,
    /// The receiving directories that are closest to their deadlines, or furthest past them.
    pub received: Vec<ReceivedView>,
}

/// The state of one directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DirectoryHealthView {
    /// The schedule, or null unless it is overdue.
    pub schedule_overdue: Option<OverdueScheduleView>,
    /// The transfers, or null unless the directory has received a snapshot or expects one.
    pub received: Option<ReceivedView>,
}

/// A schedule that the leader has not carried out in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct OverdueScheduleView {
    /// The inode number of the directory.
    pub inode: u64,
    /// The path, or null if it is too long.
    pub path: Option<String>,
    /// The seconds since the schedule became due, or since the leader changed.
    pub overdue_s: u64,
    /// What prevents the schedule from being carried out.
    pub cause: String,
}

/// A directory that has received a snapshot or expects one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ReceivedView {
    /// The inode number of the directory.
    pub inode: u64,
    /// The path, or null if it is too long.
    pub path: Option<String>,
    /// The name of the newest received snapshot, or null if there is none or if it has been deleted.
    pub snapshot: Option<String>,
    /// The seconds since that snapshot arrived.
    pub snapshot_age_s: Option<u64>,
    /// The seconds since the last successful transfer, which may have found the directory up to date.
    pub transfer_age_s: Option<u64>,
    /// The number of successful transfers.
    pub transfers: u64,
    /// The time within which each transfer must follow the previous one, or null if no transfer is expected.
    pub expected_within_s: Option<u64>,
    /// Whether a transfer should have arrived by now.
    pub overdue: bool,
}

impl SnapshotHealthView {
    /// Converts the leader's report.
    pub fn of(health: &SnapshotHealth) -> Self {
        Self {
            overdue_schedules: health.overdue_schedules,
            receiving_directories: health.receiving_directories,
            overdue_transfers: health.overdue_transfers,
            schedules: health.schedules.iter().map(OverdueScheduleView::of).collect(),
            received: health.received.iter().map(ReceivedView::of).collect(),
        }
    }
}

impl DirectoryHealthView {
    /// Converts the leader's report.
    pub fn of(DirectoryHealth { schedule, received }: &DirectoryHealth) -> Self {
        let schedule_overdue = schedule.as_ref().map(OverdueScheduleView::of);
        Self { schedule_overdue, received: received.as_ref().map(ReceivedView::of) }
    }
}

impl OverdueScheduleView {
    fn of(OverdueSchedule { directory, path, overdue_s, cause }: &OverdueSchedule) -> Self {
        Self { inode: directory.0, path: path.as_deref().map(text_of), overdue_s: *overdue_s, cause: cause.clone() }
    }

    /// Returns the path, or the inode number if there is no path. The result is not escaped.
    pub(super) fn title(&self) -> String {
        title(self.inode, self.path.as_deref())
    }
}

impl ReceivedView {
    fn of(directory: &ReceivingDirectory) -> Self {
        let (snapshot, snapshot_age_s) = directory.newest.clone().unzip();
        Self {
            inode: directory.directory.0,
            path: directory.path.as_deref().map(text_of),
            snapshot,
            snapshot_age_s,
            transfer_age_s: directory.transfer_age_s,
            transfers: directory.transfers,
            expected_within_s: directory.within_s,
            overdue: directory.is_overdue(),
        }
    }

    /// Returns the path, or the inode number if there is no path. The result is not escaped.
    pub(super) fn title(&self) -> String {
        title(self.inode, self.path.as_deref())
    }
}

fn text_of(path: &[u8]) -> String {
    escape_invalid(path)
}

fn title(inode: u64, path: Option<&str>) -> String {
    path.map_or_else(|| format!("directory {inode}"), str::to_owned)
}

/// Writes nothing for a cluster that receives no snapshots. The health check describes the overdue schedules.
impl fmt::Display for SnapshotHealthView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.receiving_directories == 0 {
            return Ok(());
        }
        write!(f, "received  snapshots in {}", quantity(self.receiving_directories, "directory", "directories"))?;
        match self.overdue_transfers {
            0 => writeln!(f)?,
            overdue => writeln!(f, ", {overdue} overdue")?,
        }
        self.received.iter().try_for_each(|one| writeln!(f, "          {}: {one}", Printable(&one.title())))
    }
}

/// Writes the state without the directory.
impl fmt::Display for OverdueScheduleView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "overdue for {}: {}", age(self.overdue_s), Printable(&self.cause))
    }
}

/// Writes the state without the directory.
impl fmt::Display for ReceivedView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let (Some(name), Some(seconds)) = (&self.snapshot, self.snapshot_age_s) {
            write!(f, "snapshot {} arrived {} ago, ", Printable(name), age(seconds))?;
        }
        match self.transfer_age_s {
            Some(seconds) => write!(f, "last transfer {} ago", age(seconds))?,
            None => write!(f, "no transfer yet")?,
        }
        match self.expected_within_s {
            Some(seconds) => write!(f, ", expected within {}", age(seconds))?,
            None => write!(f, ", no further one expected")?,
        }
        f.write_str(if self.overdue { " (overdue)" } else { "" })
    }
}
