//! The state that both a record and a journal contain: the meaning of each number that the client has given to the
//! kernel. These types are part of the record's format, so a change needs a new version of that format.

use cairn_proto::ids::{DataVersion, InodeId, SessionEpoch, SessionId, SnapshotId};
use serde::{Deserialize, Serialize};

/// The limit for all counters. No real counter comes near it, and a counter below it cannot overflow.
pub(super) const COUNTER_LIMIT: u64 = 1 << 62;
/// The first handle number of a file or directory in a snapshot. The handles of live files never reach it.
const FIRST_SNAPSHOT_HANDLE: u64 = 1 << 63;

/// The way in which reads and writes through a handle use the kernel's page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KernelPages {
    /// The cached pages are valid, and the kernel keeps them.
    Keep,
    /// The kernel drops the cached pages, and then caches pages again as they are read or written.
    Renew,
    /// Every read and write goes to the client, and only memory mappings use the page cache. This mode is used when
    /// another client is also using the file. The client assumes such use in two cases: the file's lease was recalled
    /// shortly before the open, or the client opens the file for writing without the exclusive lease. A mount with
    /// `strictatime` uses this mode for all files.
    ///
    /// The page cache would cause two problems for shared files. First, the kernel requests the file's length before a
    /// cached read, and discards the reply if the attributes are invalidated in the meantime. Second, a WRITE that
    /// waits for the other client would lock pages that the other client is waiting for.
    Bypass,
}

/// Identifies a session, and the directory that the session shows as its root.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionKey {
    pub(crate) id: SessionId,
    pub(crate) epoch: SessionEpoch,
    pub(crate) root: InodeId,
}

/// The handle of an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedHandle {
    pub(crate) number: u64,
    pub(crate) inode: InodeId,
    pub(crate) write: bool,
    pub(crate) append: bool,
    pub(crate) no_atime: bool,
    pub(crate) synchronous: bool,
    pub(crate) pages: KernelPages,
    /// The number of the file's failures that this handle does not have to report any more.
    pub(crate) reported_failures: u64,
    /// See [`FileHandle::user`](crate::open_files::FileHandle::user). Only the journal has this field.
    #[serde(skip)]
    pub(crate) user: Option<u32>,
    /// Whether the file was opened for a lone write. Only the journal has this field.
    #[serde(skip)]
    pub(crate) is_lone: bool,
}

/// The handle of an open directory. The kernel knows the position of the listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedDirectory {
    pub(crate) number: u64,
    pub(crate) inode: InodeId,
    /// The largest cookie in the listing, or 0 if it is not known.
    pub(crate) up_to: u64,
    pub(crate) parent: Option<InodeId>,
}

/// The open files and directories of the live file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenTables {
    pub(crate) handles: Vec<SavedHandle>,
    pub(crate) next_handle: u64,
    pub(crate) directories: Vec<SavedDirectory>,
    pub(crate) next_directory: u64,
}

/// The meaning of a tag in the inode numbers of snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedTag {
    pub(crate) value: u16,
    pub(crate) snapshot: SnapshotId,
    pub(crate) top: InodeId,
    /// The kernel's references to inodes with this tag, plus the open directories.
    pub(crate) users: u64,
}

/// The handle of an open file in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSnapshotFile {
    pub(crate) number: u64,
    pub(crate) snapshot: SnapshotId,
    pub(crate) inode: InodeId,
    pub(crate) size: u64,
    pub(crate) version: DataVersion,
}

/// The inode numbers and handles of snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSnapshots {
    /// The tags in ascending order, which have no gaps.
    pub(crate) tags: Vec<SavedTag>,
    pub(crate) files: Vec<SavedSnapshotFile>,
    /// The handle number and the tagged inode number of each open directory.
    pub(crate) directories: Vec<(u64, InodeId)>,
    /// The number of handles that have been assigned.
    pub(crate) opened: u64,
}

/// Describes what the end of the session would cost the applications that have a file open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// Whether the client has acknowledged changes that are not on stable storage.
    pub(crate) is_unstored: bool,
    /// The number of failures that have lost data.
    pub(crate) failures: u64,
    /// The number of those that root has cleared.
    pub(crate) cleared: u64,
    /// The oldest data version that a page can show which an application has modified through a mapping.
    pub(crate) pages: Option<DataVersion>,
}

/// Returns `fault` as an error unless `holds` is true.
pub(super) fn require(holds: bool, fault: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(fault) }
}

impl OpenTables {
    /// Checks what the client relies on when it restores the tables.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        require(self.next_handle.max(self.next_directory) < COUNTER_LIMIT, "a handle counter is too large")?;
        require(self.handles.iter().all(|handle| handle.number < self.next_handle), "a file handle is out of range")?;
        let is_assigned = |directory: &SavedDirectory| directory.number < self.next_directory;
        require(self.directories.iter().all(is_assigned), "a directory handle is out of range")
    }
}

impl SavedSnapshots {
    /// Returns the number of the handle that is assigned after `opened` others.
    pub(crate) fn handle_number(opened: u64) -> u64 {
        FIRST_SNAPSHOT_HANDLE + opened
    }

    /// Returns the number of handles that have been assigned up to and including this one.
    pub(super) fn opened_until(number: u64) -> u64 {
        number.saturating_sub(FIRST_SNAPSHOT_HANDLE) + 1
    }

    /// Checks what the client relies on when it restores the snapshots.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        require(self.opened < COUNTER_LIMIT, "a handle counter is too large")?;
        let assigned = Self::handle_number(0)..Self::handle_number(self.opened);
        let mut numbers = self.files.iter().map(|file| file.number).chain(self.directories.iter().map(|open| open.0));
        require(numbers.all(|number| assigned.contains(&number)), "a handle in a snapshot is out of range")?;
        let is_valid = |(index, tag): (usize, &SavedTag)| {
            usize::from(tag.value) == index + 1 && tag.value < u16::MAX && tag.users < COUNTER_LIMIT
        };
        require(self.tags.iter().enumerate().all(is_valid), "the tags of snapshots are inconsistent")
    }
}
