//! Snapshots of directories: what clients see of them, and what administrators create, schedule and list.

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{InodeId, SnapshotId, SnapshotUuid};
use crate::limits::NAME_MAX_BYTES;
use crate::name::Name;
use crate::protocol::attributes::Attributes;
use crate::protocol::holds::{HoldReply, HoldRequest};

/// The name of the hidden directory under which a client shows the snapshots of a directory.
pub const SNAPSHOTS_DIRECTORY: &str = ".snapshots";
/// The shortest interval of a schedule, in seconds. Scheduled snapshots are named after the second of their creation.
pub const MIN_INTERVAL_S: u64 = 1;
/// The maximum number of snapshots that a schedule may keep. The rest of a directory's limit is left for manual
/// and held snapshots, and for the snapshot that the schedule creates before it deletes an old one.
pub const MAX_KEPT: u64 = 1000;
/// The upper half of the UUID of a watcher's temporary snapshot. It has the version 8, unlike any random UUID.
const WATCH_MARK: u128 = 0xca17_0000_0003_8000;

/// A snapshot as a client shows it in a `.snapshots` directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisibleSnapshot {
    /// The snapshot.
    pub id: SnapshotId,
    /// The name of the snapshot.
    pub name: Name,
    /// An ID that is also unique among clusters.
    pub uuid: SnapshotUuid,
    /// The time at which the snapshot was created.
    pub created: Timestamp,
    /// The attributes that the requested directory has in the snapshot.
    pub root: Attributes,
}

/// A snapshot as administrators see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotStatus {
    /// The snapshot.
    pub id: SnapshotId,
    /// An ID that is also unique among clusters.
    pub uuid: SnapshotUuid,
    /// The name, which is unique within the directory.
    pub name: String,
    /// The time at which the snapshot was created.
    pub created: Timestamp,
    /// Whether a schedule created the snapshot. A schedule deletes only such snapshots.
    pub is_scheduled: bool,
}

/// When snapshots of a directory are created, and which of them are kept. A snapshot is kept if any rule selects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The interval between two snapshots, in seconds.
    pub every_s: u64,
    /// Keeps this many of the newest snapshots.
    pub keep_last: u32,
    /// Keeps the newest snapshot of each of the last so many hours that have a snapshot.
    pub hourly: u32,
    /// Does the same as `hourly` for days in UTC.
    pub daily: u32,
    /// Does the same as `hourly` for weeks, which begin on Monday.
    pub weekly: u32,
    /// Does the same as `hourly` for months.
    pub monthly: u32,
}

impl Schedule {
    /// Returns the reason why the schedule is not valid, if there is one.
    pub fn check(&self) -> Result<(), String> {
        let rules = [self.keep_last, self.hourly, self.daily, self.weekly, self.monthly];
        match rules.into_iter().map(u64::from).sum::<u64>() {
            _ if self.every_s < MIN_INTERVAL_S => Err(format!("the interval must be at least {MIN_INTERVAL_S} s")),
            0 => Err("the schedule would keep no snapshot; set at least one retention rule".to_owned()),
            1..=MAX_KEPT => Ok(()),
            kept => Err(format!("the schedule would keep up to {kept} snapshots; lower the total to {MAX_KEPT}")),
        }
    }
}

/// The old versions of records that are stored for snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistorySize {
    /// The number of records, such as inodes, directory entries and extents.
    pub records: u64,
    /// The bytes of file data that these records reference, before replication. Live files may still share a part.
    pub data_bytes: u64,
}

/// A directory that has snapshots or a schedule, or whose deleted snapshots are still being cleaned up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotDirectory {
    /// The directory.
    pub directory: InodeId,
    /// The absolute path of the directory, or `None` if the directory has been removed.
    pub path: Option<Vec<u8>>,
    /// The number of snapshots.
    pub snapshots: u64,
    /// What the snapshots retain.
    pub history: HistorySize,
    /// The schedule.
    pub schedule: Option<Schedule>,
}

/// The totals over all directories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotSummary {
    /// The number of snapshots.
    pub snapshots: u64,
    /// The number of directories that have snapshots.
    pub directories: u64,
    /// The number of directories that have a schedule.
    pub schedules: u64,
    /// What the snapshots retain.
    pub history: HistorySize,
    /// Whether the cluster is still releasing what deleted snapshots have retained.
    pub is_releasing: bool,
}

/// Selects a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotsOf {
    /// The slash-separated path of the directory, from the root of the file system.
    Path(Vec<u8>),
    /// The inode number, which also selects a directory that has been removed.
    Number(InodeId),
}

/// A request from an administrator about snapshots (leader only).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotRequest {
    /// Makes clients store their buffered changes in a directory, and then creates a snapshot of it. Response:
    /// `Created`, or `Invalid` with the reason.
    Create {
        /// The path of the directory.
        path: Vec<u8>,
        /// The name of the snapshot. See [`check_name`].
        name: String,
        /// A random ID. A retry with the same name and ID returns the snapshot that the first attempt created.
        uuid: SnapshotUuid,
    },
    /// Deletes a snapshot. Response: `Done`, even if the snapshot does not exist, or `Invalid` if it is held.
    Delete(SnapshotId),
    /// Gives a snapshot a new name and UUID. A transfer uses this to publish a snapshot after it has verified it.
    /// Response: `Done`, or `Invalid` with the reason.
    Rename {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The new name.
        name: String,
        /// The new ID.
        uuid: SnapshotUuid,
    },
    /// Lists the snapshots of one directory.
    List(SnapshotsOf),
    /// Lists a page of the directories that follow the given inode number, which is 0 at first. Response:
    /// `Directories`, which is empty after the last page.
    Directories(InodeId),
    /// Sets or removes the schedule of a directory. Removing a schedule deletes no snapshot.
    SetSchedule {
        /// The path of the directory.
        path: Vec<u8>,
        /// The schedule.
        schedule: Option<Schedule>,
    },
    /// Returns the totals. Metadata servers may also send this request.
    Summary,
    /// Places, releases or lists holds.
    Holds(HoldRequest),
    /// Returns a temporary snapshot of what is stored in a directory now, and recalls nothing. The snapshot is new only
    /// if the directory has changed. The leader deletes it unless it is held. Response: `Created`.
    Watch {
        /// The directory, with the number that the client sees.
        directory: InodeId,
        /// The name in the certificate of the client that will read the snapshot.
        client: String,
    },
}

/// The response to a [`SnapshotRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotReply {
    /// The request succeeded and has no result.
    Done,
    /// The new snapshot.
    Created(SnapshotStatus),
    /// A directory and its snapshots, oldest first.
    Snapshots(SnapshotDirectory, Vec<SnapshotStatus>),
    /// Directories in the order of their inode numbers.
    Directories(Vec<SnapshotDirectory>),
    /// The totals.
    Summary(SnapshotSummary),
    /// The outcome of a request about holds.
    Holds(HoldReply),
}

/// Returns the reason why a snapshot cannot have this name, if there is one. The name becomes a file name, and appears
/// in terminals and logs.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_MAX_BYTES {
        return Err(format!("the name of a snapshot must have 1 to {NAME_MAX_BYTES} bytes, not {}", name.len()));
    }
    if name == "." || name == ".." || name.chars().any(|character| character == '/' || character.is_control()) {
        return Err(format!(
            "{name:?} cannot be the name of a snapshot; choose a file name without slashes or control characters"
        ));
    }
    Ok(())
}

/// Returns the reason why a user cannot create a snapshot with this name, if there is one. The transfers of release
/// 0.3.0 identify their temporary snapshots only by four names, and a later transfer removes such leftovers. Newer
/// transfers mark their snapshots with a UUID of version 8, which a user's snapshot never has.
pub fn check_new_name(name: &str, uuid: SnapshotUuid) -> Result<(), String> {
    let is_marked = (uuid.0 >> 76) & 0xf == 8;
    match name.strip_prefix("receiving-") {
        Some("empty" | "start" | "base" | "result") if !is_marked => {
            Err(format!("{name:?} is reserved for the temporary snapshots of transfers; choose another name"))
        }
        _ => check_name(name),
    }
}

/// Returns a new name and UUID for a watcher's temporary snapshot.
pub fn name_for_watch() -> (String, SnapshotUuid) {
    let random = SnapshotUuid::random().0 & u128::from(u64::MAX);
    (format!("watch-{random:016x}"), SnapshotUuid((WATCH_MARK << 64) | random))
}

/// Returns whether a UUID belongs to a watcher's temporary snapshot.
pub fn is_for_watch(uuid: SnapshotUuid) -> bool {
    uuid.0 >> 64 == WATCH_MARK
}

/// Returns the name that a schedule gives to a snapshot: the time in UTC, formatted as `%Y-%m-%d_%H%M%S`.
pub fn name_for_time(time: Timestamp) -> String {
    utc(time).strftime("%Y-%m-%d_%H%M%S").to_string()
}

/// Returns the number of months between the year 0 and a time, in UTC.
pub fn month_of(time: Timestamp) -> i64 {
    let at = utc(time);
    i64::from(at.year()) * 12 + i64::from(at.month())
}

fn utc(time: Timestamp) -> jiff::civil::DateTime {
    jiff::tz::Offset::UTC.to_datetime(jiff::Timestamp::from_second(time.seconds).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_must_be_printable_file_names() {
        for name in ["a", "before upgrade", "...", "größe", &"x".repeat(255)] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for name in ["", ".", "..", "a/b", "a\nb", "a\0", "\x1b[2J", &"x".repeat(256)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn only_a_transfer_may_use_the_names_of_its_leftovers() {
        let marked = SnapshotUuid(0xca17_0000_0001_8000 << 64);
        assert_eq!(check_new_name("receiving-start", marked), Ok(()));
        assert_eq!(check_new_name("receiving-dock", SnapshotUuid::random()), Ok(()));
        assert!(check_new_name("receiving-start", SnapshotUuid::random()).is_err());
        assert!(check_new_name("a/b", marked).is_err());
    }

    #[test]
    fn a_scheduled_name_is_the_time_in_utc() {
        assert_eq!(name_for_time(Timestamp { seconds: 1_799_032_205, nanos: 9 }), "2027-01-04_031005");
    }

    #[test]
    fn a_schedule_must_keep_something_and_stay_within_the_limit() {
        let schedule = Schedule { every_s: 1, keep_last: 990, hourly: 4, daily: 3, weekly: 2, monthly: 1 };
        assert_eq!(schedule.check(), Ok(()));
        assert!(Schedule { monthly: 2, ..schedule }.check().is_err());
        assert!(Schedule { every_s: 0, ..schedule }.check().is_err());
        assert!(Schedule { every_s: 1, keep_last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0 }.check().is_err());
    }
}
