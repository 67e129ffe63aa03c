//! Reports whether snapshots are still being created and received. This is part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::InodeId;

/// The maximum number of directories in each list of a [`SnapshotHealth`].
pub const MAX_LISTED: usize = 10;
/// A longer path is not reported.
pub const MAX_PATH_BYTES: usize = 4096;

/// The state of all schedules, and of all directories that receive snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHealth {
    /// The number of overdue schedules.
    pub overdue_schedules: u64,
    /// The number of directories that have received a snapshot or expect one.
    pub receiving_directories: u64,
    /// The number of directories whose next transfer is overdue.
    pub overdue_transfers: u64,
    /// The schedules that have been overdue for the longest time.
    pub schedules: Vec<OverdueSchedule>,
    /// The receiving directories in the order of their deadlines. Those that expect no transfer come last.
    pub received: Vec<ReceivingDirectory>,
}

/// The state of one directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryHealth {
    /// The schedule, if it is overdue.
    pub schedule: Option<OverdueSchedule>,
    /// The transfers, if the directory has received a snapshot or expects one.
    pub received: Option<ReceivingDirectory>,
}

/// A schedule that the leader has not carried out in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverdueSchedule {
    /// The directory.
    pub directory: InodeId,
    /// The absolute path of the directory, or `None` if it is too long.
    pub path: Option<Vec<u8>>,
    /// The seconds since the schedule became due, or since this server became the leader.
    pub overdue_s: u64,
    /// What prevents the schedule from being carried out.
    pub cause: String,
}

/// A directory that has received a snapshot or expects one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivingDirectory {
    /// The directory.
    pub directory: InodeId,
    /// The absolute path of the directory, or `None` if it is too long.
    pub path: Option<Vec<u8>>,
    /// The name of the newest received snapshot and the seconds since it arrived, unless it has been deleted.
    pub newest: Option<(String, u64)>,
    /// The number of successful transfers, including those that found the directory up to date.
    pub transfers: u64,
    /// The seconds since the last of these transfers.
    pub transfer_age_s: Option<u64>,
    /// The time within which each transfer must follow the previous one, or `None` if no transfer is expected.
    pub within_s: Option<u64>,
    /// The seconds since the last transfer, or since an administrator began to expect transfers if that was later.
    pub waited_s: u64,
}

impl ReceivingDirectory {
    /// Returns whether a transfer should have arrived by now.
    pub fn is_overdue(&self) -> bool {
        self.within_s.is_some_and(|within_s| self.waited_s >= within_s)
    }
}
