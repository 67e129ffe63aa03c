//! File locks as they appear in messages: the locks of flock(2) and fcntl(2). Locks are advisory and belong to an owner
//! within a session. The client decides what constitutes an owner.

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, SessionId};

/// The system call that acquired a lock. flock(2) locks and fcntl(2) locks do not conflict with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LockKind {
    /// An fcntl(2) lock, which belongs to a process or to an open file description.
    Posix,
    /// An fcntl(F_OFD_SETLK) lock. Only the Raft logs of release 0.4.0 and older contain this kind.
    Ofd,
    /// A flock(2) lock. It belongs to an open file description and covers the whole file.
    Flock,
    /// A lock whose system call is unknown. It conflicts with locks of all kinds. Outside old Raft logs, only
    /// the constants of [`LockOwner`] have this kind.
    Unseen,
}

impl LockKind {
    /// Returns whether locks of the two kinds can conflict.
    pub fn meets(self, other: Self) -> bool {
        match (self, other) {
            (Self::Unseen, _) | (_, Self::Unseen) => true,
            (Self::Flock, other) => other == Self::Flock,
            (Self::Posix | Self::Ofd, other) => other != Self::Flock,
        }
    }
}

/// The owner of a lock within a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LockOwner {
    /// The kind of all locks of this owner.
    pub kind: LockKind,
    /// An ID that the client chooses.
    pub id: u64,
}

impl LockOwner {
    /// Stands for an unknown owner. A client asks with it whether a file is free of locks, and the leader responds with
    /// it for the locks that a silent client may have granted.
    pub const UNKNOWN: Self = Self { kind: LockKind::Unseen, id: u64::MAX };
    /// The owner of a lock that its application has released, and that the session retains until it has stored the
    /// application's changes. Such a lock conflicts only with the locks of other sessions. It
    /// [keeps its kind](Self::retained), and an unlock for this owner applies to all kinds.
    pub const RETAINED: Self = Self::retained(LockKind::Unseen);
    /// The leader responds with this owner if another session has a lock on a file that the requester would use as
    /// [shared memory](crate::shared_memory). No stored lock has it.
    pub const OTHER_MOUNT: Self = Self { kind: LockKind::Unseen, id: u64::MAX - 2 };

    /// Returns the owner of a session's retained locks of one kind.
    pub const fn retained(kind: LockKind) -> Self {
        Self { kind, id: u64::MAX - 1 }
    }

    /// Returns whether this owner's locks are retained ones.
    pub fn is_retained(self) -> bool {
        self.id == Self::RETAINED.id
    }
}

/// A byte range of a file. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LockRange {
    /// The first byte.
    pub start: u64,
    /// The last byte, at most [`LockRange::LAST`].
    pub end: u64,
}

impl LockRange {
    /// The largest offset. A range that ends here extends to the end of the file, however large the file becomes.
    pub const LAST: u64 = i64::MAX as u64;
    /// The whole file.
    pub const WHOLE: Self = Self { start: 0, end: Self::LAST };

    /// Returns whether the range is non-empty and within the allowed offsets.
    pub fn is_valid(self) -> bool {
        self.start <= self.end && self.end <= Self::LAST
    }

    /// Returns whether the two ranges have a byte in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.start <= other.end && other.start <= self.end
    }
}

/// A request for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LockRequest {
    /// The file.
    pub inode: InodeId,
    /// The owner that requests the lock.
    pub owner: LockOwner,
    /// The byte range to lock.
    pub range: LockRange,
    /// True for a write lock, which excludes all other locks. False for a read lock, which allows other read locks.
    pub write: bool,
    /// The ID of the requesting process. F_GETLK reports this ID to applications on the same client.
    pub pid: u32,
}

/// A lock that is currently held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldLock {
    /// The session that holds the lock.
    pub session: SessionId,
    /// The owner within that session.
    pub owner: LockOwner,
    /// The locked byte range.
    pub range: LockRange,
    /// True for a write lock, false for a read lock.
    pub write: bool,
    /// The ID of the process that acquired the lock, on that process's machine.
    pub pid: u32,
}

impl HeldLock {
    /// Returns whether this lock conflicts with the lock that `session` requests.
    pub fn blocks(&self, session: SessionId, wanted: &LockRequest) -> bool {
        let is_own = self.session == session && (self.owner == wanted.owner || self.owner.is_retained());
        !is_own
            && self.owner.kind.meets(wanted.owner.kind)
            && (self.write || wanted.write)
            && self.range.overlaps(wanted.range)
    }
}

/// The outcome of waiting for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockWait {
    /// No lock conflicts any more, and the client should request the lock now. For a short time, this client has
    /// priority over clients that requested the lock later.
    Free,
    /// A conflicting lock is still held, and the client should wait again. The leader keeps the client's place in the
    /// queue for a few seconds.
    Busy,
    /// The holders of the conflicting locks are waiting for this owner, directly or indirectly.
    Deadlock,
    /// The session is already waiting for too many locks.
    TooMany,
}

/// A report of file locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockReport {
    /// Up to `MAX_LOCKS_PER_REPORT` held locks, ordered by file.
    pub held: Vec<(InodeId, HeldLock)>,
    /// Up to `MAX_LOCKS_PER_REPORT` locks that clients are waiting for, in order of arrival.
    pub waiting: Vec<(SessionId, LockRequest)>,
    /// The host and mount point of each session that appears in the report.
    pub clients: Vec<(SessionId, String)>,
    /// The report is truncated.
    pub more: bool,
}
