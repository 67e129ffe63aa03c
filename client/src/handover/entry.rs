//! The entries of a journal, and their layout. An entry has six words: its kind, its ID, and four values.

use cairn_proto::ids::{DataVersion, InodeId, SnapshotId};

use super::barrier::{BARRIER_BIT, Barrier, user_of_word, user_word};
use super::saved::{Changes, KernelPages, SavedHandle, SavedSnapshotFile};

/// The number of words in an entry.
pub(super) const WORDS: usize = 6;
/// The kind of a place that holds no entry.
pub(super) const FREE: u64 = 0;

const HANDLE: u64 = 1;
const DIRECTORY: u64 = 2;
const CHANGES: u64 = 3;
const LOCKED: u64 = 4;
const TAG: u64 = 5;
const SNAPSHOT_FILE: u64 = 6;
const SNAPSHOT_DIRECTORY: u64 = 7;
const LOST: u64 = 8;

/// Identifies an entry by its kind and its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key(pub(super) u64, pub(super) u64);

impl Key {
    pub(crate) fn handle(number: u64) -> Self {
        Self(HANDLE, number)
    }

    pub(crate) fn directory(number: u64) -> Self {
        Self(DIRECTORY, number)
    }

    pub(crate) fn changes(inode: InodeId) -> Self {
        Self(CHANGES, inode.0)
    }

    pub(crate) fn locked(inode: InodeId) -> Self {
        Self(LOCKED, inode.0)
    }

    pub(crate) fn barrier(barrier: Barrier) -> Self {
        Self(LOST, barrier.encode().0)
    }

    pub(crate) fn lost(inode: InodeId) -> Self {
        Self(LOST, inode.0)
    }

    pub(crate) fn snapshot_file(number: u64) -> Self {
        Self(SNAPSHOT_FILE, number)
    }

    pub(crate) fn snapshot_directory(number: u64) -> Self {
        Self(SNAPSHOT_DIRECTORY, number)
    }

    /// Returns whether the entry belongs to the snapshots, which outlive sessions.
    pub(super) fn is_of_snapshots(self) -> bool {
        (TAG..=SNAPSHOT_DIRECTORY).contains(&self.0)
    }
}

/// One fact that a successor needs after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Handle(SavedHandle),
    Directory(u64, InodeId),
    Changes(InodeId, Changes),
    Locked(InodeId),
    Tag(u16, SnapshotId, InodeId),
    SnapshotFile(SavedSnapshotFile),
    SnapshotDirectory(u64, InodeId),
    Lost(InodeId),
    Barrier(Barrier),
}

impl Entry {
    /// Returns the key and the values. The journal writes the values in this order, and the client can die between two
    /// of them. A new failure therefore precedes the word that says that the file has no unstored changes any more.
    pub(super) fn encode(self) -> (Key, [u64; WORDS - 2]) {
        match self {
            Self::Handle(SavedHandle {
                number,
                inode,
                write,
                append,
                no_atime,
                synchronous,
                pages,
                reported_failures,
                user,
                is_lone,
            }) => {
                let bits = [write, append, no_atime, synchronous, is_lone].into_iter().enumerate();
                let flags = bits.map(|(bit, is_set)| u64::from(is_set) << bit).sum::<u64>() | (user_word(user) << 8);
                let pages = match pages {
                    KernelPages::Keep => 0,
                    KernelPages::Renew => 1,
                    KernelPages::Bypass => 2,
                };
                (Key::handle(number), [inode.0, flags, pages, reported_failures])
            }
            Self::Directory(number, inode) => (Key::directory(number), [inode.0, 0, 0, 0]),
            Self::Changes(inode, changes) => {
                let pages = changes.pages.map_or(0, |version| version.0 + 1);
                (Key::changes(inode), [changes.failures, changes.is_unstored.into(), pages, changes.cleared])
            }
            Self::Locked(inode) => (Key::locked(inode), [0; 4]),
            Self::Tag(value, snapshot, top) => (Key(TAG, value.into()), [snapshot.0, top.0, 0, 0]),
            Self::SnapshotFile(SavedSnapshotFile { number, snapshot, inode, size, version }) => {
                (Key::snapshot_file(number), [snapshot.0, inode.0, size, version.0])
            }
            Self::SnapshotDirectory(number, inode) => (Key::snapshot_directory(number), [inode.0, 0, 0, 0]),
            Self::Lost(inode) => (Key::lost(inode), [0; 4]),
            Self::Barrier(barrier) => (Key::barrier(barrier), barrier.encode().1),
        }
    }

    /// Returns `None` if the words are not an entry.
    pub(super) fn decode([kind, id, first, second, third, fourth]: [u64; WORDS]) -> Option<Self> {
        Some(match kind {
            HANDLE => Self::Handle(SavedHandle {
                number: id,
                inode: InodeId(first),
                write: second & 1 != 0,
                append: second & 2 != 0,
                no_atime: second & 4 != 0,
                synchronous: second & 8 != 0,
                pages: *[KernelPages::Keep, KernelPages::Renew, KernelPages::Bypass]
                    .get(usize::try_from(third).ok()?)?,
                reported_failures: fourth,
                user: user_of_word(second >> 8),
                is_lone: second & 16 != 0,
            }),
            DIRECTORY => Self::Directory(id, InodeId(first)),
            CHANGES => {
                let pages = third.checked_sub(1).map(DataVersion);
                Self::Changes(
                    InodeId(id),
                    Changes { failures: first, is_unstored: second != 0, pages, cleared: fourth },
                )
            }
            LOCKED => Self::Locked(InodeId(id)),
            TAG => Self::Tag(id.try_into().ok()?, SnapshotId(first), InodeId(second)),
            SNAPSHOT_FILE => Self::SnapshotFile(SavedSnapshotFile {
                number: id,
                snapshot: SnapshotId(first),
                inode: InodeId(second),
                size: third,
                version: DataVersion(fourth),
            }),
            SNAPSHOT_DIRECTORY => Self::SnapshotDirectory(id, InodeId(first)),
            LOST if id & BARRIER_BIT != 0 && first != 0 => {
                Self::Barrier(Barrier::decode([first, second, third, fourth])?)
            }
            LOST => Self::Lost(InodeId(id)),
            _ => return None,
        })
    }
}
