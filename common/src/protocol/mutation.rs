//! What a mount may change, and what became of it. Parts of the service `Metadata`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::extent::{Extent, NewExtent};
use crate::ids::{Generation, InodeId};
use crate::name::Name;
use crate::posix_acl::AclKind;
use crate::protocol::FsError;
use crate::protocol::attributes::Attributes;
use crate::protocol::locks::{LockOwner, LockRange, LockRequest};
use crate::protocol::unnested::unnested;
use crate::protocol::{Versioned, WireVersion};

/// What a new name is made to be.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NewNode {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symlink and its target (1 to 4095 bytes).
    Symlink(Bytes),
    /// A FIFO.
    Fifo,
    /// A socket.
    Socket,
    /// A character device and its number.
    CharDevice(u64),
    /// A block device and its number.
    BlockDevice(u64),
}

/// A directory that the sender's kernel takes a name for. Linux itself marks as removed what it took the name
/// for when a change that removes or replaces a directory succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenFor {
    /// Directory of the name.
    pub parent: InodeId,
    /// The name.
    pub name: Name,
    /// The directory.
    pub inode: InodeId,
}

/// A change of the namespace or of a file. Applied atomically. Times that are not given are the
/// leader's clock at the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mutation {
    /// Makes a name. Result: `Node`. Errors: `Exists` (with `exclusive`, or if the existing name is
    /// not a regular file while a file is made), `NotFound`/`NotDirectory` for the parent.
    Create {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
        /// What to make.
        node: NewNode,
        /// Permission bits, suid, sgid, sticky, as the caller asked for them.
        mode: u32,
        /// The caller's umask. It counts unless the directory has a default access control list, which then
        /// decides instead (`crate::posix_acl::PosixAcl::inherited`).
        umask: u32,
        /// Owner.
        uid: u32,
        /// Group; a setgid parent overrides it.
        gid: u32,
        /// Fail if the name exists. Without it (files only) the existing file is the result.
        exclusive: bool,
        /// Open the new file for the session, too; one that was there already is not opened.
        open: Option<OpenMode>,
        /// With `open` for writing: ask for the exclusive lease. The leader may take this back.
        exclusive_lease: bool,
    },
    /// Opens a file: it stays readable after its last name is gone, until released. Result: `Opened`.
    Open {
        /// The file.
        inode: InodeId,
        /// How.
        mode: OpenMode,
        /// With `Write`: ask for the exclusive lease. The leader may take this back.
        exclusive_lease: bool,
    },
    /// Asks for the exclusive lease on a file that the session has open for writing. Result: `Opened`;
    /// `Stale` if it has not.
    AcquireExclusive {
        /// The file.
        inode: InodeId,
    },
    /// Gives exclusive leases up; the opens stay. Unknown ones are ignored. Result: `Done`.
    GiveUpExclusive {
        /// The files, at most `MAX_LEASES_PER_MESSAGE`.
        inodes: Vec<InodeId>,
    },
    /// Releases opens of the session. Unknown ones are ignored. Result: `Done`.
    Release {
        /// Inodes and how each was opened.
        opens: Vec<(InodeId, OpenMode)>,
    },
    /// Changes attributes. Result: `Attributes`. A new mode changes the access control list, too; a new length or owner
    /// takes a program's capabilities away, as every change of its bytes does.
    SetAttributes {
        /// The inode.
        inode: InodeId,
        /// What changes.
        changes: AttributeChanges,
    },
    /// A further name of a file, or the first of an unnamed one. Result: `Node`. `NotFound` for a file that has
    /// lost its last name.
    Link {
        /// The file; not a directory (`NotPermitted`).
        inode: InodeId,
        /// Directory of the new name.
        parent: InodeId,
        /// The new name; must not exist.
        name: Name,
    },
    /// Removes a name of anything but a directory. Result: `Done`.
    Unlink {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
    },
    /// Removes an empty directory. Result: `Done`.
    RemoveDirectory {
        /// Its parent.
        parent: InodeId,
        /// Its name.
        name: Name,
    },
    /// Renames, atomically. Result: `Done`. Errors as rename(2).
    Rename {
        /// Directory of the old name.
        parent: InodeId,
        /// The old name.
        name: Name,
        /// Directory of the new name.
        new_parent: InodeId,
        /// The new name.
        new_name: Name,
        /// What about an existing new name.
        mode: RenameMode,
    },
    /// Puts bytes into a file: extents whose blocks are durable on a write quorum. Older extents
    /// give way. Result: `Committed`.
    Commit {
        /// The file.
        inode: InodeId,
        /// Ascending, not overlapping; at most `MAX_EXTENTS_PER_MESSAGE`.
        extents: Vec<NewExtent>,
        /// Offsets count from the end of the file at apply; only then may the file have grown
        /// meanwhile.
        append: bool,
        /// The file is at least this long afterwards (ignored for an append).
        minimum_size: u64,
        /// When the bytes were written; cut to the leader's clock plus `MAX_STAMP_AHEAD`. Cut to the leader's
        /// clock it is the ctime, too, unless a later change is known. None: before a program set the time
        /// that the file has, which stays.
        mtime: Option<Timestamp>,
        /// Clears suid and sgid as Linux does for a write of somebody without CAP_FSETID.
        clear_suid_sgid: bool,
    },
    /// Sets an extended attribute. Result: `Done`. `NotSupported` for names of the system's (`system.`):
    /// access control lists have a change of their own.
    SetXattr {
        /// The inode.
        inode: InodeId,
        /// Full name with its namespace, 1 to 255 bytes.
        name: Bytes,
        /// Up to 64 KiB.
        value: Bytes,
        /// What about an existing one.
        mode: XattrMode,
    },
    /// Removes an extended attribute. Result: `Done`; `NoAttribute`.
    RemoveXattr {
        /// The inode.
        inode: InodeId,
        /// Full name.
        name: Bytes,
    },
    /// Sets or removes an access control list. Result: `Attributes`: the mode follows a new access list, and
    /// one that says no more than the mode is not kept. Errors: `Invalid` and `TooBig` for what is no list,
    /// `AccessDenied` for a default list of anything but a directory, `NotSupported` for a symlink.
    SetAcl {
        /// The inode.
        inode: InodeId,
        /// Which list.
        kind: AclKind,
        /// The list as the value of its extended attribute, at most `POSIX_ACL_MAX_BYTES`. None, and one
        /// without entries, removes it; if there is none, nothing changes.
        acl: Option<Bytes>,
        /// A new access list clears sgid: the caller is neither in the inode's group nor has CAP_FSETID.
        clear_sgid: bool,
    },
    /// Allocates a range of a file, or makes it read as zeros: fallocate(2). Result: `Ranged`; `Invalid` if empty.
    Allocate {
        /// The file.
        inode: InodeId,
        /// Where the range begins, in bytes.
        offset: u64,
        /// Its length, in bytes.
        length: u64,
        /// What becomes of it.
        mode: AllocateMode,
        /// The file's length stays. What of the range lies behind it is then left alone: nothing can be
        /// allocated there.
        keep_size: bool,
        /// As for a commit.
        clear_suid_sgid: bool,
    },
    /// Makes a range of a file show the bytes of a range of a file: copy_file_range(2). Blocks are shared,
    /// holes stay holes. Result: `Ranged`; 0 bytes at the end of the source. `Invalid` for ranges of one
    /// file that overlap.
    CopyRange {
        /// The file that is copied from.
        source: InodeId,
        /// Where its range begins, in bytes.
        source_offset: u64,
        /// The file that is copied to.
        inode: InodeId,
        /// Where its range begins, in bytes.
        offset: u64,
        /// Length of both, in bytes.
        length: u64,
        /// As for a commit.
        clear_suid_sgid: bool,
    },
    /// Locks a range of a file for an owner: what that owner has there is replaced, so that a lock is
    /// upgraded or downgraded. Result: `Done`, or `LockRefused` while somebody else's is in the way; a lock
    /// of flock(2) that was to become another kind is then lost, as on Linux. Errors: `NoLocks`, `Invalid`.
    SetLock {
        /// What is asked for.
        lock: LockRequest,
        /// The wait that this ends, if it does; 0 for a caller that does not wait.
        ticket: u64,
        /// The leader sets this: another waits, came before, and has a right to it. Result: `LockRefused`.
        behind: bool,
    },
    /// Unlocks a range of a file for owners; what they do not hold is ignored. Result: `Done`, also for a
    /// file that is gone.
    Unlock {
        /// The file.
        inode: InodeId,
        /// Whose.
        owners: Vec<LockOwner>,
        /// Which bytes.
        range: LockRange,
    },
    /// Programs have read these. Result: `Done`, also for what is gone. Access times become later by Linux's
    /// rule `relatime` ([`Attributes::access_is_due`]) and never earlier; nothing else changes, and no lease
    /// is recalled: other mounts may show the old ones for as long as they remember them.
    Accessed {
        /// Which and when, at most `MAX_LEASES_PER_MESSAGE`; times as in `Commit`.
        accesses: Vec<(InodeId, Timestamp)>,
    },
    /// Makes a file without a name and opens it: O_TMPFILE. It goes with its last release, unless it has been
    /// given a name. Result: `Node`. Errors: `NotFound`/`NotDirectory` for the directory.
    CreateUnnamed {
        /// The directory whose default access control list and setgid bit count.
        parent: InodeId,
        /// As in `Create`.
        mode: u32,
        /// As in `Create`.
        umask: u32,
        /// Owner.
        uid: u32,
        /// Group; a setgid directory overrides it.
        gid: u32,
        /// How it is opened.
        open: OpenMode,
        /// As in `Create`.
        exclusive_lease: bool,
        /// `Link` may give it its first name.
        may_be_named: bool,
    },
    // From here on: cairn/2.
    /// A `Commit` that says how new the replicas of its blocks are. Errors: `PutNewer`, too.
    CommitStored {
        /// As in `Commit`.
        inode: InodeId,
        /// As in `Commit`.
        extents: Vec<NewExtent>,
        /// For each extent the oldest generation among the replicas that make its write quorum. Extents without a
        /// block have one, too.
        generations: Vec<Generation>,
        /// As in `Commit`.
        append: bool,
        /// As in `Commit`.
        minimum_size: u64,
        /// As in `Commit`.
        mtime: Option<Timestamp>,
        /// As in `Commit`.
        clear_suid_sgid: bool,
    },
    /// Changes that the mount has made already, in their order: all inodes that they touch are its own (the
    /// directories under the exclusive lease), so each succeeds. Result: `Batch`; its effects name only those inodes
    /// that the session has no lease on. Refused below the feature level
    /// that has it.
    Batch {
        /// At most `MAX_OPERATIONS_PER_BATCH`.
        operations: Vec<LoggedOperation>,
    },
    /// Numbers for inodes that the session will make in batches. Result: `InodeNumbers`. Refused as above.
    ReserveInodes {
        /// How many, at most `MAX_INODES_RESERVED`.
        count: u32,
    },
    /// Exclusive leases for a session that is about to change names: on directories, and on anything else that has one name
    /// and that nobody has open. What others hold or use is left out. They stay until they are given up, and are not the
    /// session's any more when it has opened the file. Result: `Held`. Refused as above.
    Hold {
        /// At most `MAX_OPERATIONS_PER_BATCH`.
        inodes: Vec<InodeId>,
    },
}

/// A change that a mount has made by itself, because it holds everything exclusively that it touches, and tells of later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedOperation {
    /// When it was made, as programs have seen it. Cut to the leader's clock.
    pub time: Timestamp,
    /// The number of the inode that it makes, from a range that the session has reserved.
    pub inode: Option<InodeId>,
    /// For which user, if an audit log may want to know.
    pub user: Option<u32>,
    /// What was done; no `Batch`.
    #[serde(deserialize_with = "unnested")]
    pub mutation: Mutation,
}

impl Mutation {
    /// Whether an audit log tells of it: it takes a name away, or changes what somebody may do.
    pub fn is_audited(&self) -> bool {
        match self {
            Self::Batch { operations } => operations.iter().any(|operation| operation.mutation.is_audited()),
            Self::Unlink { .. } | Self::RemoveDirectory { .. } | Self::Rename { .. } | Self::SetAcl { .. } => true,
            Self::SetAttributes { changes: AttributeChanges { mode, uid, gid, .. }, .. } => {
                mode.is_some() || uid.is_some() || gid.is_some()
            }
            // These hold file capabilities and security labels.
            Self::SetXattr { name, .. } | Self::RemoveXattr { name, .. } => {
                name.starts_with(b"security.") || name.starts_with(b"trusted.")
            }
            _ => false,
        }
    }

    /// The same as metadata servers understand it that speak `cairn/1` only.
    pub fn for_old_servers(self) -> Self {
        match self {
            Self::CommitStored { inode, extents, generations: _, append, minimum_size, mtime, clear_suid_sgid } => {
                Self::Commit { inode, extents, append, minimum_size, mtime, clear_suid_sgid }
            }
            other => other,
        }
    }
}

impl Versioned for Mutation {
    fn wire_version(&self) -> WireVersion {
        match self {
            Self::CommitStored { .. } | Self::Batch { .. } | Self::ReserveInodes { .. } | Self::Hold { .. } => {
                WireVersion::V2
            }
            _ => WireVersion::V1,
        }
    }
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum OpenMode {
    /// For reading only.
    Read,
    /// For writing: the mount may hold bytes that only it knows, and is asked to flush them before
    /// another mount is answered about this inode.
    Write,
}

/// What a rename does about an existing new name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RenameMode {
    /// Replace it.
    Replace,
    /// RENAME_NOREPLACE: `Exists`.
    NoReplace,
    /// RENAME_EXCHANGE: both must exist.
    Exchange,
}

/// What becomes of a range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllocateMode {
    /// Holes in it are allocated and read as zeros; bytes stay.
    Fill,
    /// All of it is allocated and reads as zeros.
    Zero,
    /// It becomes a hole. The file's length stays.
    Punch,
}

/// What setting an extended attribute does about an existing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum XattrMode {
    /// Create or replace.
    Any,
    /// XATTR_CREATE: `Exists`.
    Create,
    /// XATTR_REPLACE: `NoAttribute`.
    Replace,
    /// Both, which fails as one or the other.
    CreateAndReplace,
}

/// A time to set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeChange {
    /// The command's time.
    Now,
    /// This time.
    At(Timestamp),
}

impl TimeChange {
    /// The time to set, when the command's is `now`.
    pub fn at(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Now => now,
            Self::At(time) => time,
        }
    }
}

/// Attributes to change; None leaves one as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeChanges {
    /// Permission bits (07777).
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Truncates or extends (with a hole) a regular file; mtime changes, too.
    pub size: Option<u64>,
    /// Access time.
    pub atime: Option<TimeChange>,
    /// Modification time.
    pub mtime: Option<TimeChange>,
    /// Clears suid and sgid as a write does (`crate::mode::after_write`), but for directories: the caller lacks
    /// CAP_FSETID, or gives the file to somebody.
    pub clear_suid_sgid: bool,
    /// When the change was made, if a mount has kept it in memory since, which programs have seen as the
    /// ctime; None: now. Cut to the leader's clock, and always later than the last change.
    pub ctime: Option<Timestamp>,
}

impl AttributeChanges {
    /// Whether the sender has made them before, under the exclusive lease, and only tells of them now.
    pub fn was_kept_in_memory(&self) -> bool {
        self.ctime.is_some()
    }
}

/// Result of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MutationResult {
    /// Nothing to tell.
    Done,
    /// New attributes.
    Attributes(Attributes),
    /// What a name stands for now.
    Node {
        /// Its attributes.
        attributes: Attributes,
        /// Whether this change made it.
        created: bool,
        /// Whether the session has the exclusive lease now.
        exclusive: bool,
    },
    /// An open file.
    Opened {
        /// Its attributes.
        attributes: Attributes,
        /// Whether the session has the exclusive lease now.
        exclusive: bool,
        /// All of its extents, when they are few and small enough to come along.
        extents: Option<Vec<Extent>>,
    },
    /// Bytes went in.
    Committed {
        /// New attributes.
        attributes: Attributes,
        /// Offset at which an append landed, else 0.
        appended_at: u64,
    },
    /// A range was dealt with, from its beginning on.
    Ranged {
        /// New attributes of the file that changed.
        attributes: Attributes,
        /// How many bytes of it. Fewer than asked for when the range has more than
        /// `MAX_EXTENTS_PER_MESSAGE` extents: the rest is to be asked for again.
        done: u64,
    },
    /// A lock of somebody else is in the way.
    LockRefused,
    // From here on: cairn/2.
    /// What became of a batch. Operations are counted from 0.
    Batch {
        /// New attributes of files whose bytes or attributes were stored.
        stored: Vec<(u32, Attributes)>,
        /// Operations that changed nothing.
        refused: Vec<(u32, FsError)>,
    },
    /// Numbers that are the session's, from `first` on.
    InodeNumbers {
        /// The first.
        first: InodeId,
        /// How many.
        count: u32,
    },
    /// What the session holds exclusively now.
    Held {
        /// Those of the inodes that were asked for.
        inodes: Vec<InodeId>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    fn batch(mutations: Vec<Mutation>) -> Mutation {
        let logged = |mutation| LoggedOperation { time: Timestamp::default(), inode: None, user: None, mutation };
        Mutation::Batch { operations: mutations.into_iter().map(logged).collect() }
    }

    #[test]
    fn a_batch_holds_no_batch() {
        let encoded = |mutation: &Mutation| codec::encode(mutation).unwrap();
        let single = Mutation::AcquireExclusive { inode: InodeId(7) };
        let flat = batch(vec![single.clone(), single.clone()]);
        assert_eq!(codec::decode::<Mutation>(&encoded(&flat)).unwrap(), flat);
        let one = encoded(&batch(vec![single.clone()]));
        let level = &one[..one.len() - encoded(&single).len()];
        for levels in [2, 200_000] {
            let bytes = [level.repeat(levels), encoded(&single)].concat();
            assert!(codec::decode::<Mutation>(&bytes).is_err(), "{levels} levels");
        }
        assert_eq!(codec::decode::<Mutation>(&encoded(&flat)).unwrap(), flat, "nothing is left of it");
    }
}
