//! The mutations that a client can request, and their results. They are part of the `Metadata` service.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::extent::{Extent, NewExtent, Replaced};
use crate::ids::{Generation, InodeId, SnapshotId};
use crate::inode_flags::FLAGS_XATTR;
use crate::name::Name;
use crate::permissions::Permissions;
use crate::posix_acl::AclKind;
use crate::protocol::FsError;
use crate::protocol::attributes::Attributes;
use crate::protocol::locks::{LockOwner, LockRange, LockRequest};
use crate::protocol::mutation_options::{AllocateMode, AttributeChanges, OpenMode, Placement, RenameMode, XattrMode};
use crate::protocol::publication::{Condition, Content, Publication};
use crate::protocol::trash::TrashKey;
use crate::protocol::unnested::unnested;

/// The type of inode to create.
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
    /// A character device and its device number.
    CharDevice(u64),
    /// A block device and its device number.
    BlockDevice(u64),
}

impl NewNode {
    /// The device with which overlayfs hides an entry of a lower layer. It cannot be opened, so anybody may create it.
    pub const WHITEOUT: Self = Self::CharDevice(0);
}

/// The directory that the sender's kernel expects a name to refer to. When an operation removes or replaces a
/// directory, Linux marks the expected directory as removed. Linux does so even if the name actually referred to a
/// different directory on the server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenFor {
    /// The directory that contains the name.
    pub parent: InodeId,
    /// The name.
    pub name: Name,
    /// The directory that the kernel expects.
    pub inode: InodeId,
}

/// A change to the namespace or to a file, which is applied atomically. Timestamps that the mutation does not specify
/// are set to the time that the leader recorded in the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mutation {
    /// Creates an inode and its directory entry. If the name exists, the mutation normally fails with `Exists`.
    /// However, the mutation succeeds if `exclusive` is false and both the requested inode and the existing inode are
    /// regular files. The mutation fails with `NotFound` if the parent is missing, and with `NotDirectory` if the
    /// parent is not a directory.
    Create {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
        /// The type of inode to create.
        node: NewNode,
        /// The permission, suid, sgid and sticky bits that the caller requested.
        mode: u32,
        /// The caller's umask. If the directory has a default access control list, that list applies instead of the
        /// umask (`crate::posix_acl::PosixAcl::inherited`).
        umask: u32,
        /// Owner.
        uid: u32,
        /// The group of the new inode. If the parent directory has the setgid bit, the parent's group is used instead.
        gid: u32,
        /// Whether the mutation fails if the name exists. If this is false and a regular file is being created, an
        /// existing regular file is returned.
        exclusive: bool,
        /// Also opens the new file for the session. A file that already existed is not opened.
        open: Option<OpenMode>,
        /// Requests the exclusive lease if `open` is `Write`. The leader may clear this flag.
        exclusive_lease: bool,
    },
    /// Opens a file. The file remains readable until it is released, even if its last link is removed.
    Open {
        /// The file.
        inode: InodeId,
        /// The access mode.
        mode: OpenMode,
        /// Requests the exclusive lease if the mode is `Write`. The leader may clear this flag.
        exclusive_lease: bool,
    },
    /// Requests the exclusive lease on a file that the session has open for writing. The inode may also be a directory.
    /// Result: `Opened`, or `Stale` if the session does not have the file open for writing.
    AcquireExclusive {
        /// The file.
        inode: InodeId,
    },
    /// Releases exclusive leases, but leaves the files open. Leases that the session does not hold are ignored.
    GiveUpExclusive {
        /// The files, at most `MAX_LEASES_PER_MESSAGE`.
        inodes: Vec<InodeId>,
    },
    /// Releases open files of the session. Files that the session does not have open are ignored.
    Release {
        /// The inodes, each with the mode in which it was opened.
        opens: Vec<(InodeId, OpenMode)>,
    },
    /// Changes attributes. Changing the mode also updates the access control list. Changing the size or the owner
    /// clears the file capabilities, as every change to the file's data does.
    SetAttributes {
        /// The inode.
        inode: InodeId,
        /// The attributes to change.
        changes: AttributeChanges,
    },
    /// Creates a hard link to a file, which may be the first link to an unnamed file. Result: `Node`, or `NotFound` if
    /// the file's last link has been removed.
    Link {
        /// The file. A directory is rejected with `NotPermitted`.
        inode: InodeId,
        /// Directory of the new name.
        parent: InodeId,
        /// The new name, which must not exist.
        name: Name,
    },
    /// Removes a directory entry that does not refer to a directory.
    Unlink {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
    },
    /// Removes an empty directory.
    RemoveDirectory {
        /// The parent directory.
        parent: InodeId,
        /// The name of the directory to remove.
        name: Name,
    },
    /// Renames a directory entry atomically. The errors are those of rename(2).
    Rename {
        /// Directory of the old name.
        parent: InodeId,
        /// The old name.
        name: Name,
        /// Directory of the new name.
        new_parent: InodeId,
        /// The new name.
        new_name: Name,
        /// The behavior if the new name already exists.
        mode: RenameMode,
    },
    /// Adds extents to a file. Their blocks must already be durable on a write quorum. The new extents replace the
    /// overlapping parts of older ones. Only old Raft logs contain this form: clients send `CommitStored`.
    Commit {
        /// The file.
        inode: InodeId,
        /// Up to `MAX_EXTENTS_PER_MESSAGE` extents, which are in ascending order and do not overlap.
        extents: Vec<NewExtent>,
        /// Whether the offsets are relative to the end of the file. The end is determined when the mutation is applied,
        /// so the file may have grown since the client sent the mutation.
        append: bool,
        /// The minimum size of the file after the commit. It is ignored for an append.
        minimum_size: u64,
        /// The time at which the data was written, capped at the leader's clock plus `MAX_STAMP_AHEAD`. If the inode
        /// has not changed since the write, this time also becomes the ctime. The ctime is capped at the leader's
        /// clock. `None` means that an application set the mtime after the write, so the file keeps its mtime.
        mtime: Option<Timestamp>,
        /// Clears suid and sgid, as Linux does when a process without CAP_FSETID writes.
        clear_suid_sgid: bool,
    },
    /// Sets an extended attribute. Names in the `system.` namespace fail with `NotSupported`, because access control
    /// lists are set with `SetAcl`. The exception is [`FLAGS_XATTR`], which fails with `Locked` while the session holds
    /// the exclusive lease.
    SetXattr {
        /// The inode.
        inode: InodeId,
        /// Full name with its namespace, 1 to 255 bytes.
        name: Bytes,
        /// The value, up to 64 KiB.
        value: Bytes,
        /// Whether the attribute must or must not exist already.
        mode: XattrMode,
    },
    /// Removes an extended attribute. Result: `Done`, or `NoAttribute` if it does not exist.
    RemoveXattr {
        /// The inode.
        inode: InodeId,
        /// The full name of the attribute, including its namespace.
        name: Bytes,
    },
    /// Sets or removes an access control list (ACL). A new access ACL also updates the mode. The ACL itself is not
    /// stored if the mode alone can express the same permissions. The mutation fails with `Invalid` or `TooBig` if the
    /// value is not a valid ACL. It fails with `AccessDenied` if it sets a default ACL on anything but a directory, and
    /// with `NotSupported` if the inode is a symlink.
    SetAcl {
        /// The inode.
        inode: InodeId,
        /// Selects the access ACL or the default ACL.
        kind: AclKind,
        /// The ACL, encoded as the value of its extended attribute, with a size of at most `POSIX_ACL_MAX_BYTES`.
        /// `None`, or an ACL without entries, removes the inode's ACL if the inode has one.
        acl: Option<Bytes>,
        /// Clears sgid when an access ACL is set, because the caller is not in the inode's group and lacks CAP_FSETID.
        clear_sgid: bool,
    },
    /// Allocates or zeroes a range of a file, as fallocate(2) does. Result: `Ranged`, or `Invalid` if the range is
    /// empty.
    Allocate {
        /// The file.
        inode: InodeId,
        /// Where the range begins, in bytes.
        offset: u64,
        /// The length of the range, in bytes.
        length: u64,
        /// The operation to perform on the range.
        mode: AllocateMode,
        /// Keeps the file's size. The part of the range beyond the end of the file is then ignored, because nothing can
        /// be allocated there.
        keep_size: bool,
        /// Whether to clear the suid and sgid bits, as in `Commit`.
        clear_suid_sgid: bool,
    },
    /// Copies a range from one file to another or within a file, as copy_file_range(2) does. The two ranges share their
    /// blocks, and holes remain holes. Result: `Ranged`, which reports 0 bytes if the range starts at the end of the
    /// source file. The mutation fails with `Invalid` if the ranges overlap within one file.
    CopyRange {
        /// The source file.
        source: InodeId,
        /// The offset in the source file, in bytes.
        source_offset: u64,
        /// The destination file.
        inode: InodeId,
        /// The offset in the destination file, in bytes.
        offset: u64,
        /// The number of bytes to copy.
        length: u64,
        /// Whether to clear the suid and sgid bits, as in `Commit`.
        clear_suid_sgid: bool,
    },
    /// Locks a range of a file for an owner. The new lock replaces the owner's existing locks in that range, so it can
    /// upgrade or downgrade them. Result: `Done`, or `LockRefused` if another owner holds a conflicting lock. As on
    /// Linux, an owner loses its existing flock(2) lock if that lock cannot be upgraded or downgraded. Errors:
    /// `NoLocks`, `Invalid`.
    SetLock {
        /// The requested lock.
        lock: LockRequest,
        /// The ID of the wait (`AwaitLock`) that this request completes, or 0 if the caller does not wait.
        ticket: u64,
        /// The leader sets this flag if an earlier waiter has priority for the lock, or if a client cannot pass on its
        /// retained lock. The result is then `LockRefused`.
        behind: bool,
    },
    /// Unlocks a range of a file for the given owners. Parts of the range that these owners have not locked are
    /// ignored. Result: `Done`, even if the file no longer exists.
    Unlock {
        /// The file.
        inode: InodeId,
        /// The owners whose locks are released.
        owners: Vec<LockOwner>,
        /// The byte range to unlock.
        range: LockRange,
    },
    /// Records that applications have read these inodes. Access times advance according to Linux's `relatime` rule
    /// ([`Attributes::access_is_due`]) and never move backwards. Nothing else changes and no lease is recalled. Other
    /// clients may therefore show the old access times until the cached attributes expire. Result: `Done`, even for
    /// inodes that no longer exist.
    Accessed {
        /// Up to `MAX_LEASES_PER_MESSAGE` inodes with their access times. The times are capped as in `Commit`.
        accesses: Vec<(InodeId, Timestamp)>,
    },
    /// Creates and opens a file without a name, as O_TMPFILE does. If the file has not been linked into a directory, it
    /// is deleted when its last open is released. It fails with `NotFound` or `NotDirectory` if `parent` is missing or
    /// is not a directory.
    CreateUnnamed {
        /// The directory whose default access control list and setgid bit apply.
        parent: InodeId,
        /// As in `Create`.
        mode: u32,
        /// As in `Create`.
        umask: u32,
        /// Owner.
        uid: u32,
        /// The group of the new file. If the directory has the setgid bit, the directory's group is used instead.
        gid: u32,
        /// The access mode.
        open: OpenMode,
        /// As in `Create`.
        exclusive_lease: bool,
        /// Whether `Link` may give the file a name later.
        may_be_named: bool,
    },
    /// A `Commit` that includes the generations of its blocks' replicas. It can also fail with `PutNewer`.
    CommitStored {
        /// As in `Commit`.
        inode: InodeId,
        /// As in `Commit`.
        extents: Vec<NewExtent>,
        /// One garbage collection generation per extent, even for an extent without a block. Each value is the oldest
        /// generation among the replicas in the block's write quorum.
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
    /// Applies a list of mutations in order. The client has already performed these mutations locally. Each mutation is
    /// expected to succeed, because the client has exclusive use of all affected inodes and holds the exclusive leases
    /// on the directories. The effects in the response list only the inodes on which the session has no lease.
    Batch {
        /// The mutations, at most `MAX_OPERATIONS_PER_BATCH`.
        operations: Vec<LoggedOperation>,
    },
    /// Reserves inode numbers for the inodes that the session will create in batches.
    ReserveInodes {
        /// The number of inode numbers to reserve, at most `MAX_INODES_RESERVED`.
        count: u32,
    },
    /// Requests exclusive leases for a session that is about to perform namespace operations. Directories can be
    /// leased. Any other inode can be leased only if it has exactly one link and is not open. Inodes that other
    /// sessions hold or use are skipped. Each lease normally lasts until the session releases it. However, if the
    /// session opens a leased file, the lease ends when the file is closed.
    #[serde(rename = "Hold")] // The name in the released formats.
    LeaseInAdvance {
        /// The inodes, at most `MAX_OPERATIONS_PER_BATCH`.
        inodes: Vec<InodeId>,
    },
    /// Like `Accessed`, but follows [`AccessRule::Strict`].
    ///
    /// [`AccessRule::Strict`]: super::metadata::AccessRule::Strict
    AccessedStrictly {
        /// As in `Accessed`.
        accesses: Vec<(InodeId, Timestamp)>,
    },
    /// Like `CopyRange`, but the source is a file in a snapshot. The mutation fails with `Stale` if the snapshot has
    /// been deleted, or if the source is not part of the snapshot within the client's grant.
    CopyFromSnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
        /// As in `CopyRange`.
        source: InodeId,
        /// As in `CopyRange`.
        source_offset: u64,
        /// As in `CopyRange`.
        inode: InodeId,
        /// As in `CopyRange`.
        offset: u64,
        /// As in `CopyRange`.
        length: u64,
        /// As in `CopyRange`.
        clear_suid_sgid: bool,
    },
    /// Makes a name refer to new content, with its attributes, if the name meets a condition.
    Publish(Box<Publication>),
    /// Removes a file or an empty directory if it meets a condition.
    RemoveIf {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
        /// What the name must refer to.
        condition: Condition,
    },
    /// Keeps an owner's locks in a range from other sessions, because the sender has not stored the changes that were
    /// made under them. The session's lock of [`LockOwner::RETAINED`] grows to cover them, until an `Unlock` ends it.
    RetainLocks {
        /// The file.
        inode: InodeId,
        /// The owner of the locks.
        owner: LockOwner,
        /// The range.
        range: LockRange,
        /// Whether the owner also unlocks the range.
        unlock: bool,
    },
    /// Like `CopyRange`, but the source is a removed file in the trash, and the suid and sgid bits stay. The grant must
    /// include the user root. The mutation fails with `Stale` if the entry has expired or lies outside the grant. It
    /// cannot be part of a batch.
    CopyFromTrash {
        /// An entry of the source file.
        source: TrashKey,
        /// As in `CopyRange`.
        inode: InodeId,
        /// The offset in both files, in bytes.
        offset: u64,
        /// As in `CopyRange`.
        length: u64,
    },
    /// Makes the session's lock of [`LockOwner::RETAINED`] a write lock on the whole file. It takes the place of the
    /// session's exclusive lease or claim, which has kept other sessions from the file's locks so far. Without either,
    /// nothing is retained.
    RetainFile {
        /// The file.
        inode: InodeId,
    },
    /// A `CommitStored` of data that the client has derived from the file's contents without the exclusive lease. It
    /// fails with `Exists` if the file no longer has those contents, or is too short for the extents. It cannot be
    /// part of a batch.
    CommitMerged {
        /// As in `Commit`.
        inode: InodeId,
        /// As in `Commit`.
        extents: Vec<NewExtent>,
        /// As in `CommitStored`.
        generations: Vec<Generation>,
        /// What the client has read in the ranges of the extents. `None` replaces anything.
        replaces: Option<Replaced>,
        /// As in `Commit`.
        mtime: Option<Timestamp>,
        /// As in `Commit`.
        clear_suid_sgid: bool,
    },
    /// A `Publish` of a file that opens the data to no new reader. If the name refers to a regular file, the new file
    /// gets its permission bits, its group and its access ACL, and has no setuid or setgid bit. It also gets its owner
    /// if the publication's user may write that file, as with `cp`. The mutation fails with `Invalid` for a directory.
    /// A file that replaces a symbolic link is private to its owner. Otherwise an unnamed file gets the permissions of
    /// a new file.
    PublishFile {
        /// As in `Publish`.
        publication: Box<Publication>,
        /// The supplementary groups of the publication's user.
        groups: Vec<u32>,
        /// The permissions of the file from which the data was copied. They limit the result
        /// ([`Permissions::limited_by`]), and an owner who may not be able to read that file is not kept.
        source: Option<Box<Permissions>>,
    },
    /// Changes some bits of a mode, so that a concurrent change of the others is not undone. The other effects are
    /// those of a new mode in `SetAttributes`.
    ChangeMode {
        /// The inode.
        inode: InodeId,
        /// The bits to set.
        set: u32,
        /// The bits to clear, even if they are also in `set`.
        clear: u32,
    },
    /// Stores what a client has buffered for a file: a truncation, then data as in `CommitStored`, then attribute
    /// changes. It takes effect as a whole or not at all. If it is refused in a batch, the whole batch is
    /// [undone](MutationResult::BatchUndone), so that no later name is stored without it.
    Flush {
        /// The file.
        inode: InodeId,
        /// As in `Commit`, with the offsets that the client has shown to applications. There may be none.
        extents: Vec<NewExtent>,
        /// As in `CommitStored`.
        generations: Vec<Generation>,
        /// What the extents mean for the file's other data.
        placement: Placement,
        /// The time of the newest write or of the truncation. It is ignored if there is neither.
        mtime: Option<Timestamp>,
        /// As in `Commit`, also for the truncation.
        clear_suid_sgid: bool,
        /// Changes that [were kept in memory](AttributeChanges::was_kept_in_memory), without a size.
        changes: Option<Box<AttributeChanges>>,
    },
    /// An `AcquireExclusive` for a file that an application is about to empty and write again. Only under the lease are
    /// both stored together, so the leader grants it even if it is unlikely to pay for its recall.
    AcquireToRewrite {
        /// The file, which the session has open for writing.
        inode: InodeId,
    },
}

crate::requests! {
    Mutation => MutationResult;
    GiveUpExclusive | Release | Unlink | RemoveDirectory | Rename -> (): { Done => () }
    SetXattr | RemoveXattr | Unlock | Accessed -> (): { Done => () }
    Create | CreateUnnamed -> (Attributes, bool, bool): {
        Node { attributes, created, exclusive } => (attributes, created, exclusive)
    }
    Open | AcquireExclusive -> (Attributes, bool, Option<Vec<Extent>>): {
        Opened { attributes, exclusive, extents } => (attributes, exclusive, extents)
    }
    SetAttributes | SetAcl -> Attributes: { Attributes(attributes) => attributes }
    Link -> Attributes: { Node { attributes, .. } => attributes }
    Commit -> (Attributes, u64): { Committed { attributes, appended_at } => (attributes, appended_at) }
    Allocate | CopyRange -> u64: { Ranged { done, .. } => done }
    SetLock -> bool: { Done => true, LockRefused => false }
    CommitStored -> (Attributes, u64): { Committed { attributes, appended_at } => (attributes, appended_at) }
    Batch -> (Vec<(u32, Attributes)>, Vec<(u32, FsError)>): { Batch { stored, refused } => (stored, refused) }
    ReserveInodes -> (InodeId, u32): { InodeNumbers { first, count } => (first, count) }
    LeaseInAdvance -> Vec<InodeId>: { Leased { inodes } => inodes }
    AccessedStrictly | RemoveIf -> (): { Done => () }
    CopyFromSnapshot -> u64: { Ranged { done, .. } => done }
    Publish -> Attributes: { Node { attributes, .. } => attributes }
    RetainLocks -> (): { Done => () }
    CopyFromTrash -> u64: { Ranged { done, .. } => done }
    RetainFile -> (): { Done => () }
    CommitMerged -> (Attributes, u64): { Committed { attributes, appended_at } => (attributes, appended_at) }
    PublishFile -> Attributes: { Node { attributes, .. } => attributes }
    ChangeMode -> Attributes: { Attributes(attributes) => attributes }
    Flush -> Attributes: { Attributes(attributes) => attributes }
    AcquireToRewrite -> (Attributes, bool, Option<Vec<Extent>>): {
        Opened { attributes, exclusive, extents } => (attributes, exclusive, extents)
    }
}

/// A mutation that a client has performed locally and sends to the leader later. A client may perform a mutation
/// locally if it has exclusive use of all affected inodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedOperation {
    /// The time of the mutation as applications saw it, capped at the leader's clock.
    pub time: Timestamp,
    /// The number of the inode that the mutation creates or [fills](Self::is_contents), from a range that the session
    /// has reserved. An `Unlink` or a `Rename` may have [`Self::ALL_STORED`].
    pub inode: Option<InodeId>,
    /// The user who performed the mutation, if that is known.
    pub user: Option<u32>,
    /// The mutation, which must not be a `Batch`.
    #[serde(deserialize_with = "unnested")]
    pub mutation: Mutation,
}

impl LoggedOperation {
    /// States that the sender has closed the file that loses its name and stored all its writes, although it is still
    /// registered as a writer. No inode has this number.
    pub const ALL_STORED: InodeId = InodeId(u64::MAX);

    /// Returns whether the operation stores the first data or attributes of a file that the same batch creates. It is
    /// then the client's only copy of them, and succeeds exactly if the create does.
    pub fn is_contents(&self) -> bool {
        self.inode.is_some() && matches!(self.mutation, Mutation::CommitStored { .. } | Mutation::SetAttributes { .. })
    }

    /// Returns whether an application has already seen the result of the operation. The other operations in a log store
    /// or release a file, and the file's buffers keep their changes until the cluster has responded.
    pub fn is_acknowledged(&self) -> bool {
        match &self.mutation {
            Mutation::Commit { .. } | Mutation::CommitStored { .. } => false,
            Mutation::Flush { .. } | Mutation::Release { .. } => false,
            Mutation::SetAttributes { changes, .. } => !changes.was_kept_in_memory(),
            _ => true,
        }
    }
}

/// A directory and a name in it.
type Entry<'m> = (InodeId, &'m Name);

impl Mutation {
    /// Returns whether the audit log records this mutation. The audit log records mutations that remove a directory
    /// entry or change permissions.
    pub fn is_audited(&self) -> bool {
        match self {
            Self::Batch { operations } => operations.iter().any(|operation| operation.mutation.is_audited()),
            Self::Unlink { .. } | Self::RemoveDirectory { .. } | Self::Rename { .. } | Self::SetAcl { .. } => true,
            Self::RemoveIf { .. } | Self::ChangeMode { .. } => true,
            Self::Publish(publication) | Self::PublishFile { publication, .. } => {
                publication.condition != Condition::Absent
            }
            Self::SetAttributes { changes, .. } => changes.sets_permissions(),
            Self::Flush { changes: Some(changes), .. } => changes.sets_permissions(),
            // The extended attributes that are checked here hold flags, file capabilities and security labels.
            Self::SetXattr { name, .. } | Self::RemoveXattr { name, .. } => {
                name.starts_with(b"security.") || name.starts_with(b"trusted.") || name == FLAGS_XATTR
            }
            _ => false,
        }
    }

    /// Returns the directory entries that the mutation reads or changes, each as a directory and a name.
    pub fn entries(&self) -> impl Iterator<Item = (InodeId, &Name)> {
        self.subjects().0.into_iter().flatten()
    }

    /// Returns the existing inode that the mutation opens or changes, if it refers to one by its number.
    pub fn inode(&self) -> Option<InodeId> {
        self.subjects().1
    }

    fn subjects(&self) -> ([Option<Entry<'_>>; 2], Option<InodeId>) {
        match self {
            Self::Create { parent, name, .. }
            | Self::Unlink { parent, name }
            | Self::RemoveIf { parent, name, .. }
            | Self::RemoveDirectory { parent, name } => ([Some((*parent, name)), None], None),
            Self::Publish(new) | Self::PublishFile { publication: new, .. } => {
                let unnamed = if let Content::Unnamed(inode) = new.content { Some(inode) } else { None };
                ([Some((new.parent, &new.name)), None], unnamed)
            }
            Self::Link { inode, parent, name } => ([Some((*parent, name)), None], Some(*inode)),
            Self::Rename { parent, name, new_parent, new_name, .. } => {
                ([Some((*parent, name)), Some((*new_parent, new_name))], None)
            }
            Self::Open { inode, .. }
            | Self::AcquireExclusive { inode }
            | Self::AcquireToRewrite { inode }
            | Self::Flush { inode, .. }
            | Self::SetAttributes { inode, .. }
            | Self::ChangeMode { inode, .. }
            | Self::Commit { inode, .. }
            | Self::CommitStored { inode, .. }
            | Self::CommitMerged { inode, .. }
            | Self::SetXattr { inode, .. }
            | Self::RemoveXattr { inode, .. }
            | Self::SetAcl { inode, .. }
            | Self::Allocate { inode, .. }
            | Self::CopyRange { inode, .. }
            | Self::CopyFromTrash { inode, .. }
            | Self::CopyFromSnapshot { inode, .. } => ([None, None], Some(*inode)),
            // These mutations change only registrations, leases and locks, or state that no client can have cached.
            Self::CreateUnnamed { .. }
            | Self::GiveUpExclusive { .. }
            | Self::Release { .. }
            | Self::SetLock { .. }
            | Self::Unlock { .. }
            | Self::RetainLocks { .. }
            | Self::RetainFile { .. }
            | Self::Accessed { .. }
            | Self::AccessedStrictly { .. }
            | Self::Batch { .. }
            | Self::ReserveInodes { .. }
            | Self::LeaseInAdvance { .. } => ([None, None], None),
        }
    }
}

/// The result of a mutation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MutationResult {
    /// The mutation succeeded and has no result.
    Done,
    /// New attributes.
    Attributes(Attributes),
    /// The inode that the name now refers to.
    Node {
        /// The inode's attributes.
        attributes: Attributes,
        /// Whether this mutation created the inode.
        created: bool,
        /// Whether the session has the exclusive lease now.
        exclusive: bool,
    },
    /// An open file.
    Opened {
        /// The file's attributes.
        attributes: Attributes,
        /// Whether the session has the exclusive lease now.
        exclusive: bool,
        /// All extents of the file, if they are few and small enough to include in the response.
        extents: Option<Vec<Extent>>,
    },
    /// The data was committed.
    Committed {
        /// New attributes.
        attributes: Attributes,
        /// The offset at which the data was appended, or 0 if the commit was not an append.
        appended_at: u64,
    },
    /// The range, or an initial part of it, was processed.
    Ranged {
        /// New attributes of the file that changed.
        attributes: Attributes,
        /// The number of bytes processed. This number is less than the requested length if the range has more than
        /// `MAX_EXTENTS_PER_MESSAGE` extents. The client must then send another request for the rest.
        done: u64,
    },
    /// Another owner holds a conflicting lock.
    LockRefused,
    /// The results of a batch. Operations are identified by their zero-based index.
    Batch {
        /// The new attributes of the files whose data or attributes were stored.
        stored: Vec<(u32, Attributes)>,
        /// The operations that failed and changed nothing.
        refused: Vec<(u32, FsError)>,
    },
    /// A range of inode numbers that is reserved for the session.
    InodeNumbers {
        /// The first inode number.
        first: InodeId,
        /// The length of the range.
        count: u32,
    },
    /// The result of a `LeaseInAdvance`.
    #[serde(rename = "Held")] // The name in the released formats.
    Leased {
        /// The requested inodes on which the session now holds the exclusive lease.
        inodes: Vec<InodeId>,
    },
    /// A batch has changed nothing, because it has a `Flush` that was refused.
    BatchUndone {
        /// All flushes that were refused.
        refused: Vec<(u32, FsError)>,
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
