//! A barrier keeps a user from building on a loss, until that user has learned of it. The words of a barrier are part of
//! the journal's format.

use cairn_proto::block::BlockHash;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange};

/// The bit that tells the entry of a barrier from that of a lost inode.
pub(super) const BARRIER_BIT: u64 = 1 << 63;
const LOCK_KINDS: [LockKind; 4] = [LockKind::Posix, LockKind::Ofd, LockKind::Flock, LockKind::Unseen];

/// A loss that one user has not acknowledged yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Barrier {
    pub(crate) subject: Subject,
    /// The affected user. `None` stands for all users, any of whom can acknowledge the loss.
    pub(crate) user: Option<u32>,
}

/// What a barrier concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// Any change was lost. The next fsync of any directory reports that.
    Mount,
    /// A file has lost changes.
    File(InodeId),
    /// A directory has lost changes of its entries. Its next fsync reports that.
    Directory(InodeId),
    /// The handle of such a directory, which was open at the loss.
    DirectoryHandle(u64),
    /// A loss in this file or directory stops all namespace changes, until an fsync of any directory or of the file has
    /// reported it.
    Names(InodeId),
    /// A name that was assigned exclusively in this directory is lost. It may have been a lock, so all changes are
    /// stopped until an fsync of this directory or of the mount's root has reported that.
    ExclusiveName(InodeId),
    /// An exclusive lock was lost, and its owner still relies on it.
    Lock(LostLock),
}

/// A range that an owner had locked through a handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LostLock {
    pub(crate) inode: InodeId,
    pub(crate) owner: LockOwner,
    pub(crate) handle: u64,
    /// The journal has no room for the range, so a successor assumes the whole file.
    pub(crate) range: LockRange,
    /// The process that has requested the lock, or 0. The journal does not have it either.
    pub(crate) pid: u32,
}

/// Encodes a user in 33 bits.
pub(super) fn user_word(user: Option<u32>) -> u64 {
    user.map_or(0, |user| u64::from(user) + 1)
}

pub(super) fn user_of_word(word: u64) -> Option<u32> {
    word.checked_sub(1).and_then(|user| user.try_into().ok())
}

impl Barrier {
    /// Returns the ID and the values of the entry. The ID is a hash of the values.
    pub(super) fn encode(self) -> (u64, [u64; 4]) {
        let (kind, [first, second, third]) = match self.subject {
            Subject::Mount => (1, [0; 3]),
            Subject::File(inode) => (2, [inode.0, 0, 0]),
            Subject::Directory(inode) => (3, [inode.0, 0, 0]),
            Subject::DirectoryHandle(number) => (4, [number, 0, 0]),
            Subject::Names(inode) => (16, [inode.0, 0, 0]),
            Subject::ExclusiveName(inode) => (17, [inode.0, 0, 0]),
            Subject::Lock(LostLock { inode, owner, handle, .. }) => (
                5 + LOCK_KINDS.iter().take_while(|kind| **kind != owner.kind).count() as u64,
                [inode.0, owner.id, handle],
            ),
        };
        let values = [(user_word(self.user) << 8) | kind, first, second, third];
        let BlockHash(hash) = BlockHash::of(values.map(u64::to_le_bytes).as_flattened());
        (BARRIER_BIT | u64::from_le_bytes(std::array::from_fn(|at| hash[at])), values)
    }

    /// Returns `None` if the values are not a barrier.
    pub(super) fn decode([head, first, second, handle]: [u64; 4]) -> Option<Self> {
        let subject = match head & 0xff {
            1 => Subject::Mount,
            2 => Subject::File(InodeId(first)),
            3 => Subject::Directory(InodeId(first)),
            4 => Subject::DirectoryHandle(first),
            16 => Subject::Names(InodeId(first)),
            17 => Subject::ExclusiveName(InodeId(first)),
            kind => {
                let owner = LockOwner { kind: *LOCK_KINDS.get(kind.checked_sub(5)? as usize)?, id: second };
                Subject::Lock(LostLock { inode: InodeId(first), owner, handle, range: LockRange::WHOLE, pid: 0 })
            }
        };
        Some(Self { subject, user: user_of_word(head >> 8) })
    }
}
