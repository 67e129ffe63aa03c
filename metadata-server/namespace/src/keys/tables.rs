//! The tables and the counters of the state machine, with their permanent numbers.

/// The table that a key belongs to, which is the first byte of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Table {
    /// Cluster-wide: the cluster record.
    Cluster = 0x01,
    /// `{counter u8}` → value. A counter is either cluster-wide or belongs to a volume.
    Counter = 0x02,
    /// `{inode}` → inode.
    Inode = 0x10,
    /// `{parent}{name}` → entry.
    Entry = 0x11,
    /// `{parent}{cookie u64}` → the same entries, in order of creation.
    EntryOrder = 0x12,
    /// `{inode}{offset}` → extent.
    Extent = 0x13,
    /// `{inode}{name}` → value.
    Xattr = 0x14,
    /// `{inode}` → target.
    Symlink = 0x15,
    /// `{inode}{session}` → the number of times that the session has the file open.
    Open = 0x16,
    /// `{session}{inode}`: the reverse index of `Open`, so that ending a session needs no scan of all files.
    SessionOpen = 0x17,
    /// `{inode}`: unlinked files that are kept because they are open.
    Orphan = 0x18,
    /// `{inode}` → the progress of removing the extents that are no longer part of the file.
    Garbage = 0x19,
    /// `{inode}` → the session that holds the exclusive lease. That session normally has the file open for writing. The
    /// exceptions are leases on directories, and leases that were acquired with `Mutation::LeaseInAdvance`.
    Exclusive = 0x1a,
    /// `{inode}{session}{kind u8}{owner u64}{start u64}` → lock.
    Lock = 0x1b,
    /// `{session}{inode}` → the number of locks that the session has on the file.
    SessionLock = 0x1c,
    /// `{inode}{parent}{cookie u64}`: the directory entries of an inode.
    Name = 0x1d,
    /// The progress of filling the table `Name` in a cluster that was created before that table existed.
    Indexed = 0x1e,
    /// `{inode}` → the replication factor of the files in and below a directory.
    FolderReplicas = 0x1f,
    /// Cluster-wide: `{pool u16}{hash}{volume}{inode}{offset}`: the extents that reference a block. For an
    /// extent in `History`, `{directory}{written u64}` follows.
    Backref = 0x20,
    /// Cluster-wide: `{pool u16}{hash}{disk u32}`: the replicas that repair must create.
    Repair = 0x21,
    /// Cluster-wide: `{pool u16}{hash}`: blocks that have lost a reference since garbage collection last checked them.
    Unreferenced = 0x22,
    /// Cluster-wide: `{pool u16}{hash}` → the generation in which the block was marked for deletion. The block's
    /// replicas from older generations will be deleted.
    Condemned = 0x23,
    /// Cluster-wide: `{generation u64}{pool u16}{hash}`: the blocks that one command has marked for deletion.
    CondemnedBatch = 0x24,
    /// Cluster-wide: `{backup u64}` → backup of the metadata.
    Backup = 0x25,
    /// Cluster-wide: `{pool u16}{hash}` → the range of commits during which files referenced the block. Only blocks
    /// that are retained for backups have such a record.
    KeptBlock = 0x26,
    /// `{is directory u8}{inode}` → the position (a file offset or a directory cookie) at which the search for blocks
    /// in the wrong pool continues.
    Conversion = 0x27,
    /// `{directory}{snapshot u64}` → snapshot. Each snapshot is also stored under the directory `ALL_SNAPSHOTS`.
    Snapshot = 0x28,
    /// `{directory}` → the number of snapshots and the size of the history.
    SnapshotTotals = 0x29,
    /// `{directory}{key}{0 u8}{written u64}` → the value that the command `written` gave to a versioned record. The
    /// zero byte keeps the keys in their original order, because no name contains one.
    History = 0x2a,
    /// `{directory}{end u64}{key}` → `written`: the index of `History` and `FormerDirectory` by the end of a version.
    HistoryByEnd = 0x2b,
    /// `{inode}{directory}` → the command from which on the inode and its subtree are in no snapshot of the directory.
    FormerDirectory = 0x2c,
    /// Defragmentation. `{1 u8}{inode}{offset}` for a file's range or `{2 u8}{pool u16}{hash}` for a block → the time at
    /// which it was queued. `{3 u8}` → the next key of the initial scan. `{4 u8}`: defragmentation is off.
    Defrag = 0x2d,
    /// `{directory}{deleted snapshot u64}` → the part of `HistoryByEnd` that remains to be examined.
    HistoryRelease = 0x2e,
    /// `{directory}` → the schedule of its snapshots.
    SnapshotSchedule = 0x2f,
    /// Cluster-wide: `{session}` → session.
    Session = 0x30,
    /// Cluster-wide: `{session}{slot u16}` → the sequence number and the result of the last mutation that used this
    /// request slot.
    Slot = 0x31,
    /// Cluster-wide: `{session}` → the number of locks that the session has.
    LockCount = 0x32,
    /// Cluster-wide: `{session}` → the name of the certificate that opened the session.
    SessionOwner = 0x33,
    /// Cluster-wide: `{session}` → the inode numbers that the session has reserved.
    ReservedInodes = 0x34,
    /// Cluster-wide: `{kind u8}…` → claims and expired sessions. `ClaimKind` lists the records.
    Claim = 0x35,
    /// Cluster-wide: `{session}`: the sessions that are idle.
    IdleSession = 0x36,
    /// Cluster-wide: `{node u32}` → chunk server.
    ChunkNode = 0x40,
    /// Cluster-wide: `{incarnation u128}` → the ID of the chunk server.
    ChunkNodeByIncarnation = 0x41,
    /// Cluster-wide: `{disk u32}` → disk.
    Disk = 0x42,
    /// Cluster-wide: `{uuid u128}` → the ID of the disk.
    DiskByUuid = 0x43,
    /// Cluster-wide: `{pool u16}{chunk u32}` → 256 rows of the partition table.
    PartitionRows = 0x44,
    /// Cluster-wide: `{1 u8}{name}` for a chunk server or `{2 u8}{disk u32}` for a disk → its placement weight.
    Weight = 0x45,
    /// Cluster-wide: `{node u32}`: chunk servers that were removed permanently.
    RemovedChunkNode = 0x46,
    /// Cluster-wide: `{disk u32}` → the label of the disk.
    DiskLabel = 0x47,
    /// Cluster-wide: `{name}` → when the maintenance of the server ends.
    Maintenance = 0x48,
    /// Cluster-wide: `{disk u32}` → the number of the disk's last opening.
    DiskOpening = 0x49,
    /// Cluster-wide: `{disk u32}` → the same number, for the disks that may lack blocks which no repair entry lists.
    UncheckedDisk = 0x4a,
    /// Cluster-wide: `{role u8}{name}` → the revoked certificates.
    Revoked = 0x50,
    /// Cluster-wide: `{name}` → what a client's certificate authorizes.
    Granted = 0x51,
    /// Cluster-wide: `{token u128}` → the terms under which machines may join with the token.
    Token = 0x52,
    /// Cluster-wide: `{role u8}{length u8}{name}{key u128}` → whether the key is admitted.
    Key = 0x53,
    /// `{directory}` → the bytes and inodes below the directory, and its quota.
    Usage = 0x60,
    /// `{directory}`: the directories that have a quota.
    Quota = 0x61,
    /// `{directory}`: the directories that may not have reported all of their usage to their parents yet.
    UnreportedUsage = 0x62,
    /// The progress of counting what feature level 7 adds to the usage.
    UsageRecount = 0x63,
    /// Cluster-wide: `{session}` → the session's exemption from quotas.
    Restore = 0x68,
    /// `{directory}` → the last settings of a removed directory. These records exist only in `History`.
    RemovedDirectory = 0x69,
    /// Cluster-wide: `{name}` → access key of the S3 gateways.
    AccessKey = 0x70,
    /// Cluster-wide: `{name}` → bucket.
    Bucket = 0x71,
    /// `{directory}` → the name of the directory's bucket.
    BucketByDirectory = 0x72,
    /// `{snapshot u64}{holder}{session}{tag}` → hold.
    Hold = 0x80,
    /// `{holder}{session}{snapshot u64}{tag}` → the directory of the snapshot: the index of `Hold` by its holders.
    HoldByHolder = 0x81,
    /// `{directory}` → the transfers of snapshots into the directory, and when the next one is expected.
    Transfers = 0x88,
    /// `{snapshot u64}{inode}{offset}`: the file ranges whose defragmentation waits until the snapshot is deleted.
    DeferredDefrag = 0x89,
    /// `{due u64}{pool u16}{hash}{inode}` → the length of the block and the pool that it waits to be converted to.
    WaitingBlock = 0x8a,
    /// `{directory}`: the directories that have got an entry named `.cairn-uploads` from feature level 7 on.
    UploadHolder = 0xa0,
    /// `{directory}` → the settings of the directory's bucket.
    BucketSettings = 0xa8,
    /// `{directory}` → when the directory was last renamed from feature level 8 on, in seconds since 1970.
    RenameTime = 0xb0,
    /// `{parent}{name}{0 u8}{id u64}` → a removed name.
    TrashEntry = 0xb8,
    /// `{is short-lived u8}{second of the removal u64}{id u64}` → the key in `TrashEntry`.
    TrashOrder = 0xb9,
    /// `{inode}` → the number of its entries in the trash, and its last record once it is deleted.
    TrashInode = 0xba,
    /// The totals of the trash.
    TrashTotals = 0xbb,
    /// `{directory}`: the directories whose subtrees bypass the trash.
    TrashExclusion = 0xbc,
    /// Cluster-wide: the access lists that a restored or recovered group still lacks.
    Suspension = 0xd0,
}

impl Table {
    /// Every table.
    pub(crate) const ALL: [Self; 79] = [
        Self::Cluster,
        Self::Counter,
        Self::Inode,
        Self::Entry,
        Self::EntryOrder,
        Self::Extent,
        Self::Xattr,
        Self::Symlink,
        Self::Open,
        Self::SessionOpen,
        Self::Orphan,
        Self::Garbage,
        Self::Exclusive,
        Self::Lock,
        Self::SessionLock,
        Self::Name,
        Self::Indexed,
        Self::FolderReplicas,
        Self::Backref,
        Self::Repair,
        Self::Unreferenced,
        Self::Condemned,
        Self::CondemnedBatch,
        Self::Backup,
        Self::KeptBlock,
        Self::Conversion,
        Self::Snapshot,
        Self::SnapshotTotals,
        Self::History,
        Self::HistoryByEnd,
        Self::FormerDirectory,
        Self::Defrag,
        Self::HistoryRelease,
        Self::SnapshotSchedule,
        Self::Session,
        Self::Slot,
        Self::LockCount,
        Self::SessionOwner,
        Self::ReservedInodes,
        Self::Claim,
        Self::IdleSession,
        Self::ChunkNode,
        Self::ChunkNodeByIncarnation,
        Self::Disk,
        Self::DiskByUuid,
        Self::PartitionRows,
        Self::Weight,
        Self::RemovedChunkNode,
        Self::DiskLabel,
        Self::Maintenance,
        Self::DiskOpening,
        Self::UncheckedDisk,
        Self::Revoked,
        Self::Granted,
        Self::Token,
        Self::Key,
        Self::Usage,
        Self::Quota,
        Self::UnreportedUsage,
        Self::UsageRecount,
        Self::Restore,
        Self::RemovedDirectory,
        Self::AccessKey,
        Self::Bucket,
        Self::BucketByDirectory,
        Self::Transfers,
        Self::DeferredDefrag,
        Self::WaitingBlock,
        Self::Hold,
        Self::HoldByHolder,
        Self::UploadHolder,
        Self::BucketSettings,
        Self::RenameTime,
        Self::TrashEntry,
        Self::TrashOrder,
        Self::TrashInode,
        Self::TrashTotals,
        Self::TrashExclusion,
        Self::Suspension,
    ];
}

/// How many inode numbers may be allocated for each change of the access list. The value affects the replicated state.
pub(crate) const INODE_STRIDE: u64 = 1 << 26;

/// The counters that are stored in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Counter {
    /// The sequence number of the last command that changed a versioned record.
    CommitSequence = 1,
    /// The last inode number that was allocated in a volume.
    LastInode = 2,
    /// The number of inodes in use in a volume.
    Inodes = 3,
    /// The last session ID that was allocated.
    LastSession = 4,
    /// The last chunk server ID that was allocated.
    LastChunkNode = 5,
    /// The last disk ID that was allocated.
    LastDisk = 6,
    /// The last metadata node ID that was allocated.
    LastMetadataNode = 7,
    /// Epoch of the partition table.
    TableEpoch = 8,
    /// The number of blocks with at least one entry in the repair queue (`Repair`).
    UnderReplicatedBlocks = 9,
    /// The newest generation of replicas. The generation increases with every command that marks blocks for deletion.
    Generation = 10,
    /// A replica from a generation below this value may have been deleted even if its block has no deletion record.
    GenerationFloor = 11,
    /// A counter that increases whenever an inode of the volume may have left a directory but still exists, as after a
    /// rename or the removal of a hard link.
    Moves = 12,
    /// A counter that increases with every revocation and, from feature level 6, with every change of a key or a grant.
    /// From level 10, it also increases whenever `LastInode` enters another [`INODE_STRIDE`].
    Revocations = 13,
    /// The last backup ID that was allocated.
    LastBackup = 14,
    /// The last commit sequence that any backup covers, or 0 if there are no backups. No backup contains a block
    /// reference that was written after this sequence.
    NewestBackup = 15,
    /// The number of blocks in `KeptBlock`.
    KeptBlocks = 16,
    /// A bit set of the existing directory pools. `PoolId::directory_pools` gives the bit of each pool.
    FolderPools = 17,
    /// A flag that is 1 while the cluster admits an unrecorded key and records it on first use. This is needed for
    /// machines that joined before feature level 6.
    AdmitsFirstUse = 18,
    /// The position of the inventory in its round over the disks.
    InventoryPosition = 19,
    /// The newest snapshot of any directory, or 0 if there are no snapshots.
    NewestSnapshot = 20,
    /// The number of searches for the snapshots of an inode that have reached a limit.
    AbandonedSearches = 21,
    /// How far the usage of the inodes from before feature level 6 has been counted.
    UsageStage = 22,
    /// The inode at which that count continues.
    UsageCursor = 23,
    /// The number of directories that have a quota.
    Quotas = 24,
    /// The number of quotas that have reached a limit.
    FullQuotas = 25,
    /// The number of access keys.
    AccessKeys = 26,
    /// A counter that increases whenever an access key is created or removed.
    AccessKeyChanges = 27,
    /// The number of buckets.
    Buckets = 28,
    /// A counter that increases whenever a bucket is added or removed, or its settings change.
    BucketChanges = 29,
    /// The old versions of extended attributes that end at or after this command count in the size of a history.
    XattrsCountedFrom = 46,
    /// The ID of the last entry that the trash has received below feature level 9.
    LastUnstamped = 47,
    /// The time in seconds until which the upgrade may be rolled back, or 0.
    WayBackUntil = 48,
}
