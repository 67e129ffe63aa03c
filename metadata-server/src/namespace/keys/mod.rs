//! The keys of the state machine. A key is `{table u8}{volume u32}` followed by the table's own fields. All fields are
//! big-endian and encoded by hand, so that sorting the keys as bytes gives the order that scans need. The formats are
//! permanent: `tests/golden_keys.rs` checks their exact bytes, and a table byte is never reused with another meaning.
//!
//! Cluster-wide tables use volume 0. Table 0x00 belongs to the storage engine.

mod claims;
mod deferred_defrag;
mod holds;
mod restores;
mod snapshots;
mod transfers;
mod usage;

pub(crate) use claims::*;
pub(crate) use deferred_defrag::*;
pub(crate) use holds::*;
pub(crate) use restores::*;
pub(crate) use snapshots::*;
pub(crate) use transfers::*;
pub(crate) use usage::*;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{
    BackupId, ChunkNodeId, DiskId, DiskUuid, Generation, Incarnation, InodeId, KeyId, PoolId, SessionId, SlotId,
    TokenId, VolumeId,
};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::NamedKey;
use cairn_proto::protocol::locks::{LockKind, LockOwner};
use cairn_proto::protocol::weights::Weighed;

use crate::storage::StorageError;

/// The volume of tables that belong to the whole cluster.
pub(crate) const CLUSTER_WIDE: VolumeId = VolumeId(0);
/// The only volume that currently exists.
pub(crate) const VOLUME: VolumeId = VolumeId::DEFAULT;
/// The inode number in a back-reference that does not belong to a file.
pub(crate) const NO_INODE: InodeId = InodeId(0);
/// The directory number under which all snapshots of the cluster and their shared history are stored.
pub(crate) const ALL_SNAPSHOTS: InodeId = InodeId(0);
/// The roles in the order of their key bytes, which start at 1.
pub(crate) const ROLES: [Role; 4] = [Role::Metadata, Role::Chunk, Role::Mount, Role::Admin];
/// The number of partition table rows that are stored in one value.
pub(crate) const ROWS_PER_CHUNK: u32 = 256;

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
    /// exceptions are leases on directories, and leases that were acquired with `Mutation::Hold`.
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
    /// `{directory}{snapshot u64}` → snapshot. Each snapshot is also stored under the directory [`ALL_SNAPSHOTS`].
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
    /// Cluster-wide: `{kind u8}…` → claims and expired sessions. [`ClaimKind`] lists the records.
    Claim = 0x35,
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
}

impl Table {
    /// Every table.
    pub(crate) const ALL: [Self; 64] = [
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
        Self::ChunkNode,
        Self::ChunkNodeByIncarnation,
        Self::Disk,
        Self::DiskByUuid,
        Self::PartitionRows,
        Self::Weight,
        Self::RemovedChunkNode,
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
        Self::Hold,
        Self::HoldByHolder,
    ];
}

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
    Revocations = 13,
    /// The last backup ID that was allocated.
    LastBackup = 14,
    /// The last commit sequence that any backup covers, or 0 if there are no backups. No backup contains a block
    /// reference that was written after this sequence.
    NewestBackup = 15,
    /// The number of blocks in `KeptBlock`.
    KeptBlocks = 16,
    /// A bit set of the existing directory pools. Bit N represents the pool with replication factor N.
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
    /// A counter that increases whenever a bucket is added or removed.
    BucketChanges = 29,
    /// The old versions of extended attributes that end at or after this command count in the size of a history.
    XattrsCountedFrom = 46,
}

fn key(table: Table, volume: VolumeId, fields: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(5 + fields.iter().map(|field| field.len()).sum::<usize>());
    bytes.push(table as u8);
    bytes.extend_from_slice(&volume.0.to_be_bytes());
    for field in fields {
        bytes.extend_from_slice(field);
    }
    bytes
}

/// Returns the smallest key that sorts after all keys that begin with `prefix`.
pub(crate) fn end_of(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    // No table byte is 0xff, so this is not reached for a prefix that begins with a table byte.
    vec![u8::MAX]
}

/// Returns the range of all keys of a table in a volume.
pub(crate) fn table_range(table: Table, volume: VolumeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(table, volume, &[]))
}

/// Returns the range of all keys with a prefix.
pub(crate) fn prefix_range(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let end = end_of(&prefix);
    (prefix, end)
}

pub(crate) fn cluster() -> Vec<u8> {
    key(Table::Cluster, CLUSTER_WIDE, &[])
}

pub(crate) fn counter(counter: Counter) -> Vec<u8> {
    let volume = match counter {
        Counter::LastInode
        | Counter::Inodes
        | Counter::Moves
        | Counter::NewestSnapshot
        | Counter::AbandonedSearches
        | Counter::XattrsCountedFrom
        | Counter::UsageStage
        | Counter::UsageCursor
        | Counter::Quotas
        | Counter::FullQuotas => VOLUME,
        Counter::CommitSequence
        | Counter::LastSession
        | Counter::LastChunkNode
        | Counter::LastDisk
        | Counter::LastMetadataNode
        | Counter::TableEpoch
        | Counter::UnderReplicatedBlocks
        | Counter::Generation
        | Counter::GenerationFloor
        | Counter::Revocations
        | Counter::LastBackup
        | Counter::NewestBackup
        | Counter::FolderPools
        | Counter::AdmitsFirstUse
        | Counter::InventoryPosition
        | Counter::AccessKeys
        | Counter::AccessKeyChanges
        | Counter::Buckets
        | Counter::BucketChanges
        | Counter::KeptBlocks => CLUSTER_WIDE,
    };
    key(Table::Counter, volume, &[&[counter as u8]])
}

pub(crate) fn inode(inode: InodeId) -> Vec<u8> {
    key(Table::Inode, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn entry(parent: InodeId, name: &[u8]) -> Vec<u8> {
    key(Table::Entry, VOLUME, &[&parent.0.to_be_bytes(), name])
}

pub(crate) fn entry_order(parent: InodeId, cookie: u64) -> Vec<u8> {
    key(Table::EntryOrder, VOLUME, &[&parent.0.to_be_bytes(), &cookie.to_be_bytes()])
}

pub(crate) fn extent(inode: InodeId, offset: u64) -> Vec<u8> {
    key(Table::Extent, VOLUME, &[&inode.0.to_be_bytes(), &offset.to_be_bytes()])
}

/// Returns the key range of a file's extents.
pub(crate) fn extents(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Extent, VOLUME, &[&inode.0.to_be_bytes()]))
}

pub(crate) fn xattr(inode: InodeId, name: &[u8]) -> Vec<u8> {
    key(Table::Xattr, VOLUME, &[&inode.0.to_be_bytes(), name])
}

/// Returns the key range of an inode's extended attributes.
pub(crate) fn xattrs(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Xattr, VOLUME, &[&inode.0.to_be_bytes()]))
}

pub(crate) fn symlink(inode: InodeId) -> Vec<u8> {
    key(Table::Symlink, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn open(inode: InodeId, session: SessionId) -> Vec<u8> {
    key(Table::Open, VOLUME, &[&inode.0.to_be_bytes(), &session.0.to_be_bytes()])
}

/// Returns the key range of the sessions that have a file open.
pub(crate) fn opens(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Open, VOLUME, &[&inode.0.to_be_bytes()]))
}

pub(crate) fn session_open(session: SessionId, inode: InodeId) -> Vec<u8> {
    key(Table::SessionOpen, VOLUME, &[&session.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

/// Returns the key range of the inodes that a session has open or holds exclusively.
pub(crate) fn session_opens(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::SessionOpen, VOLUME, &[&session.0.to_be_bytes()]))
}

pub(crate) fn orphan(inode: InodeId) -> Vec<u8> {
    key(Table::Orphan, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn garbage(inode: InodeId) -> Vec<u8> {
    key(Table::Garbage, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn exclusive(inode: InodeId) -> Vec<u8> {
    key(Table::Exclusive, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn lock(inode: InodeId, session: SessionId, owner: LockOwner, start: u64) -> Vec<u8> {
    key(
        Table::Lock,
        VOLUME,
        &[
            &inode.0.to_be_bytes(),
            &session.0.to_be_bytes(),
            &[lock_kind_byte(owner.kind)],
            &owner.id.to_be_bytes(),
            &start.to_be_bytes(),
        ],
    )
}

/// Returns the key range of all locks on a file.
pub(crate) fn locks(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Lock, VOLUME, &[&inode.0.to_be_bytes()]))
}

/// Returns the key range of a session's locks on a file.
pub(crate) fn locks_of_session(inode: InodeId, session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Lock, VOLUME, &[&inode.0.to_be_bytes(), &session.0.to_be_bytes()]))
}

fn lock_kind_byte(kind: LockKind) -> u8 {
    match kind {
        LockKind::Posix => 1,
        LockKind::Ofd => 2,
        LockKind::Flock => 3,
        LockKind::Unseen => 4,
    }
}

pub(crate) fn session_lock(session: SessionId, inode: InodeId) -> Vec<u8> {
    key(Table::SessionLock, VOLUME, &[&session.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

/// Returns the key range of the files on which a session has locks.
pub(crate) fn session_locks(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::SessionLock, VOLUME, &[&session.0.to_be_bytes()]))
}

pub(crate) fn lock_count(session: SessionId) -> Vec<u8> {
    key(Table::LockCount, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn name(inode: InodeId, parent: InodeId, cookie: u64) -> Vec<u8> {
    key(Table::Name, VOLUME, &[&inode.0.to_be_bytes(), &parent.0.to_be_bytes(), &cookie.to_be_bytes()])
}

/// Returns the key range of an inode's directory entries.
pub(crate) fn names_of(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Name, VOLUME, &[&inode.0.to_be_bytes()]))
}

pub(crate) fn indexed() -> Vec<u8> {
    key(Table::Indexed, VOLUME, &[])
}

pub(crate) fn backref(block: &BlockId, inode: InodeId, offset: u64) -> Vec<u8> {
    key(
        Table::Backref,
        CLUSTER_WIDE,
        &[
            &block.pool.0.to_be_bytes(),
            &block.hash.0,
            &VOLUME.0.to_be_bytes(),
            &inode.0.to_be_bytes(),
            &offset.to_be_bytes(),
        ],
    )
}

/// Returns the key range of all references to a block.
pub(crate) fn backrefs_of(block: &BlockId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Backref, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0]))
}

/// Returns the key of the back-reference that retains a block on behalf of all backups. The key uses inode number 0,
/// which no file has.
pub(crate) fn backups_reference(block: &BlockId) -> Vec<u8> {
    backref(block, NO_INODE, 0)
}

pub(crate) fn backup(backup: BackupId) -> Vec<u8> {
    key(Table::Backup, CLUSTER_WIDE, &[&backup.0.to_be_bytes()])
}

pub(crate) fn kept_block(block: &BlockId) -> Vec<u8> {
    key(Table::KeptBlock, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0])
}

pub(crate) fn unreferenced(block: &BlockId) -> Vec<u8> {
    key(Table::Unreferenced, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0])
}

pub(crate) fn condemned(block: &BlockId) -> Vec<u8> {
    key(Table::Condemned, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0])
}

pub(crate) fn condemned_in(generation: Generation, block: &BlockId) -> Vec<u8> {
    key(Table::CondemnedBatch, CLUSTER_WIDE, &[&generation.0.to_be_bytes(), &block.pool.0.to_be_bytes(), &block.hash.0])
}

/// Returns the key range of the blocks that one command has marked for deletion.
pub(crate) fn condemned_batch(generation: Generation) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::CondemnedBatch, CLUSTER_WIDE, &[&generation.0.to_be_bytes()]))
}

pub(crate) fn repair(block: &BlockId, disk: DiskId) -> Vec<u8> {
    key(Table::Repair, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0, &disk.0.to_be_bytes()])
}

/// Returns the key range of a block's missing replicas.
pub(crate) fn repairs_of(block: &BlockId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Repair, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0]))
}

pub(crate) fn session(session: SessionId) -> Vec<u8> {
    key(Table::Session, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn session_owner(session: SessionId) -> Vec<u8> {
    key(Table::SessionOwner, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn reserved_inodes(session: SessionId) -> Vec<u8> {
    key(Table::ReservedInodes, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn revoked(role: Role, name: &str) -> Vec<u8> {
    key(Table::Revoked, CLUSTER_WIDE, &[&[role_byte(role)], name.as_bytes()])
}

pub(crate) fn recorded_key(named: &NamedKey) -> Vec<u8> {
    [&recorded_keys_of(named.role, &named.name).0[..], &named.key.0.to_be_bytes()].concat()
}

/// Returns the range of the recorded keys for a role and a name. A name has at most 63 bytes.
pub(crate) fn recorded_keys_of(role: Role, name: &str) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Key, CLUSTER_WIDE, &[&[role_byte(role), name.len() as u8], name.as_bytes()]))
}

fn role_byte(role: Role) -> u8 {
    1 + ROLES.into_iter().take_while(|other| *other != role).count() as u8
}

pub(crate) fn granted(certificate: &str) -> Vec<u8> {
    key(Table::Granted, CLUSTER_WIDE, &[certificate.as_bytes()])
}

pub(crate) fn token(token: TokenId) -> Vec<u8> {
    key(Table::Token, CLUSTER_WIDE, &[&token.0.to_be_bytes()])
}

pub(crate) fn access_key(name: &str) -> Vec<u8> {
    key(Table::AccessKey, CLUSTER_WIDE, &[name.as_bytes()])
}

pub(crate) fn bucket(name: &str) -> Vec<u8> {
    key(Table::Bucket, CLUSTER_WIDE, &[name.as_bytes()])
}

pub(crate) fn bucket_by_directory(directory: InodeId) -> Vec<u8> {
    key(Table::BucketByDirectory, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn slot(session: SessionId, slot: SlotId) -> Vec<u8> {
    key(Table::Slot, CLUSTER_WIDE, &[&session.0.to_be_bytes(), &slot.0.to_be_bytes()])
}

/// Returns the key range of a session's request slots, which store the results of its latest mutations.
pub(crate) fn slots(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Slot, CLUSTER_WIDE, &[&session.0.to_be_bytes()]))
}

pub(crate) fn chunk_node(node: ChunkNodeId) -> Vec<u8> {
    key(Table::ChunkNode, CLUSTER_WIDE, &[&node.0.to_be_bytes()])
}

pub(crate) fn chunk_node_by_incarnation(incarnation: Incarnation) -> Vec<u8> {
    key(Table::ChunkNodeByIncarnation, CLUSTER_WIDE, &[&incarnation.0.to_be_bytes()])
}

pub(crate) fn disk(disk: DiskId) -> Vec<u8> {
    key(Table::Disk, CLUSTER_WIDE, &[&disk.0.to_be_bytes()])
}

pub(crate) fn disk_by_uuid(uuid: DiskUuid) -> Vec<u8> {
    key(Table::DiskByUuid, CLUSTER_WIDE, &[&uuid.0.to_be_bytes()])
}

pub(crate) fn partition_rows(pool: PoolId, chunk: u32) -> Vec<u8> {
    key(Table::PartitionRows, CLUSTER_WIDE, &[&pool.0.to_be_bytes(), &chunk.to_be_bytes()])
}

/// Returns the key range of a pool, in a table whose keys begin with the pool.
pub(crate) fn of_pool(table: Table, pool: PoolId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(table, CLUSTER_WIDE, &[&pool.0.to_be_bytes()]))
}

pub(crate) fn folder_replicas(directory: InodeId) -> Vec<u8> {
    key(Table::FolderReplicas, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn conversion(is_directory: bool, inode: InodeId) -> Vec<u8> {
    key(Table::Conversion, VOLUME, &[&[u8::from(is_directory)], &inode.0.to_be_bytes()])
}

pub(crate) fn conversions(of_directories: bool) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Conversion, VOLUME, &[&[u8::from(of_directories)]]))
}

/// Returns whether a key belongs to a table.
pub(crate) fn is_in(table: Table, key: &[u8]) -> bool {
    key.first() == Some(&(table as u8))
}

pub(crate) fn usage(directory: InodeId) -> Vec<u8> {
    key(Table::Usage, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn quota(directory: InodeId) -> Vec<u8> {
    key(Table::Quota, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn unreported_usage(directory: InodeId) -> Vec<u8> {
    key(Table::UnreportedUsage, VOLUME, &[&directory.0.to_be_bytes()])
}

/// The first field of the key of a file's range in the table `Defrag`.
pub(crate) const DEFRAG_RANGE: u8 = 1;

pub(crate) fn defrag_range(inode: InodeId, offset: u64) -> Vec<u8> {
    key(Table::Defrag, VOLUME, &[&[DEFRAG_RANGE], &inode.0.to_be_bytes(), &offset.to_be_bytes()])
}

pub(crate) fn defrag_block(block: &BlockId) -> Vec<u8> {
    key(Table::Defrag, VOLUME, &[&[2], &block.pool.0.to_be_bytes(), &block.hash.0])
}

/// Returns the key range of the ranges and blocks that are queued for defragmentation.
pub(crate) fn defrag_items() -> (Vec<u8>, Vec<u8>) {
    (defrag_range(NO_INODE, 0), defrag_scan())
}

pub(crate) fn defrag_scan() -> Vec<u8> {
    key(Table::Defrag, VOLUME, &[&[3]])
}

pub(crate) fn defrag_disabled() -> Vec<u8> {
    key(Table::Defrag, VOLUME, &[&[4]])
}

pub(crate) fn weight(of: &Weighed) -> Vec<u8> {
    match of {
        Weighed::Server(name) => key(Table::Weight, CLUSTER_WIDE, &[&[1], name.as_bytes()]),
        Weighed::Disk(disk) => key(Table::Weight, CLUSTER_WIDE, &[&[2], &disk.0.to_be_bytes()]),
    }
}

pub(crate) fn removed_chunk_node(node: ChunkNodeId) -> Vec<u8> {
    key(Table::RemovedChunkNode, CLUSTER_WIDE, &[&node.0.to_be_bytes()])
}

/// Parses the fields of a key that follow its table and volume.
pub(crate) struct KeyFields<'k> {
    key: &'k [u8],
    at: usize,
}

impl<'k> KeyFields<'k> {
    /// Starts parsing after the table and the volume.
    pub(crate) fn of(key: &'k [u8]) -> Self {
        Self { key, at: 5 }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], StorageError> {
        let field = self.key.get(self.at..self.at + N).and_then(|field| field.try_into().ok());
        self.at += N;
        field.ok_or_else(|| self.corrupt())
    }

    fn corrupt(&self) -> StorageError {
        StorageError::Corrupt(format!("key {:02x?} is too short or too long", self.key))
    }

    /// Reads the kind and ID of a lock owner.
    pub(crate) fn lock_owner(&mut self) -> Result<LockOwner, StorageError> {
        let [byte] = self.take()?;
        let kinds = [LockKind::Posix, LockKind::Ofd, LockKind::Flock, LockKind::Unseen];
        let kind = kinds.into_iter().find(|kind| lock_kind_byte(*kind) == byte).ok_or_else(|| self.corrupt())?;
        Ok(LockOwner { kind, id: self.u64()? })
    }

    pub(crate) fn role(&mut self) -> Result<Role, StorageError> {
        let role = self.u8()?.checked_sub(1).and_then(|place| ROLES.get(usize::from(place)));
        role.copied().ok_or_else(|| self.corrupt())
    }

    pub(crate) fn named_key(mut self) -> Result<NamedKey, StorageError> {
        let role = self.role()?;
        let name = (0..self.u8()?).map(|_| self.u8()).collect::<Result<Vec<u8>, _>>()?;
        let name = String::from_utf8(name).map_err(|_| self.corrupt())?;
        let key = KeyId(self.u128()?);
        self.end().map(|()| NamedKey { role, name, key })
    }

    pub(crate) fn u8(&mut self) -> Result<u8, StorageError> {
        self.take().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, StorageError> {
        self.take().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, StorageError> {
        self.take().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, StorageError> {
        self.take().map(u64::from_be_bytes)
    }

    pub(crate) fn u128(&mut self) -> Result<u128, StorageError> {
        self.take().map(u128::from_be_bytes)
    }

    pub(crate) fn block(&mut self) -> Result<BlockId, StorageError> {
        Ok(BlockId { pool: PoolId(self.u16()?), hash: BlockHash(self.take()?) })
    }

    /// Returns the rest of the key, which is a name.
    pub(crate) fn rest(self) -> &'k [u8] {
        self.key.get(self.at..).unwrap_or_default()
    }

    /// Checks that the whole key has been parsed.
    pub(crate) fn end(self) -> Result<(), StorageError> {
        if self.at == self.key.len() { Ok(()) } else { Err(self.corrupt()) }
    }
}
