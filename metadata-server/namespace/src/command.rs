//! The commands that Raft entries carry in batches. `apply(state, command) -> outcome` is a pure function: the leader
//! determines times, IDs and random choices and puts them in the command.
//!
//! Entries remain in the Raft log across upgrades, and are then applied by a newer version of the server. Variants and
//! fields are therefore only ever appended. A logged command never changes its meaning: see [`crate::migrate`].

use std::collections::BTreeSet;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{
    BackupId, ChunkNodeId, ClusterId, DiskId, Generation, InodeId, PartitionId, PoolId, RequestId, SessionEpoch,
    SessionId, SnapshotId, SnapshotUuid, TableEpoch, TokenId,
};
use cairn_proto::name::Name;
use cairn_proto::partition_table::PartitionRow;
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::access_list::NamedKey;
use cairn_proto::protocol::catalog::{AccessKey, AnonymousReads, BucketCreation, LifecycleRules};
use cairn_proto::protocol::chunk_control::Registration;
use cairn_proto::protocol::holds::{HoldId, Holder, NewHolds};
use cairn_proto::protocol::joining::TokenTerms;
use cairn_proto::protocol::metadata::{Mutation, Stamp, TakenFor};
use cairn_proto::protocol::quotas::{Quota, Usage};
use cairn_proto::protocol::revocation::Revocation;
use cairn_proto::protocol::snapshots::Schedule;
use cairn_proto::protocol::weights::Weighed;
use cairn_proto::storage_class::StorageClass;
use serde::{Deserialize, Serialize};

use super::records::DirectorySettings;
pub use super::suspension_change::{ListPosition, ListedGrant, SuspensionChange};
pub use super::trash_change::TrashChange;
pub use crate::outcome::Outcome;

/// One command of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The time on the leader's hybrid clock when the leader accepted the command. The time increases with every
    /// command.
    pub time: Timestamp,
    /// The ID of the request that caused the command, for tracing.
    pub request: RequestId,
    /// The action to perform.
    pub action: Action,
}

/// What a command does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Creates the root directory and the counters of a new cluster, unless they exist. Outcome: `Done`.
    Initialize {
        /// The cluster.
        cluster: ClusterId,
        /// The number of partitions in the default pool, which must be a power of two.
        partitions: u32,
        /// The replication factor of the default pool.
        replicas: u8,
    },
    /// Opens a session without an owner. Only old logs and tests contain it. Outcome: `Session`.
    OpenSession {
        /// The client's host and mount point, for display.
        client: String,
        /// The number of request slots that the session receives. Each slot stores the result of one mutation, for use
        /// by retries.
        slots: u16,
    },
    /// Ends a session that was closed, has expired or was evicted. Removes the session's record, locks, open references
    /// and stored mutation results. Also deletes the unlinked files that only this session kept open. Outcome: `Done`,
    /// even if the session has already ended.
    EndSession {
        /// The session.
        session: SessionId,
    },
    /// Applies a client's mutation exactly once. Outcome: `Mutated`, `NotApplicable`, `BadSequence` or `OutsideFence`.
    Mutate {
        /// The session, slot and sequence number that identify the mutation.
        stamp: Stamp,
        /// The mutation to apply.
        mutation: Mutation,
        /// The inodes with a mutation fence. The leader has recalled every lease on these inodes and issues no new
        /// leases.
        pinned: Vec<InodeId>,
        /// If the mutation removes the last link of a file, these are the sessions that have the file open. Each
        /// session is registered as one reader. `None` means that the leader did not ask the sessions, and the mutation
        /// must then not remove any file's last link.
        keep_open: Option<Vec<SessionId>>,
        /// A list of names, each with the directory that the client expects the name to refer to. If any name refers to
        /// something else, the mutation fails with `Stale`.
        taken_for: Vec<TakenFor>,
    },
    /// Registers a chunk server, or updates its address, name, failure domain and disks. Outcome: `Registered`.
    RegisterChunkServer(Registration),
    /// Replaces rows of the partition table and increments its epoch, if the epoch is still `base`. Outcome:
    /// `TableInstalled`.
    InstallRows {
        /// The epoch that the leader computed the rows from.
        base: TableEpoch,
        /// The rows that change.
        rows: Vec<(PartitionId, PartitionRow)>,
    },
    /// Adds missing or damaged replicas to the repair queue. Outcome: `Done`.
    RecordDamage {
        /// Blocks and the disks that lack them.
        damaged: Vec<(BlockId, DiskId)>,
    },
    /// Removes replicas from the repair queue, whatever generation their entries require. Outcome: `Done`.
    RecordRepair {
        /// The repaired replicas, each as its block and its disk.
        repaired: Vec<(BlockId, DiskId)>,
    },
    /// Allocates a metadata node ID that has never been used. Outcome: `MetadataNode`.
    AllocateMetadataNode,
    /// Raises the format, as a step of the migration. Outcome: `Done`.
    RaiseFeatureLevel {
        /// The new level.
        level: u32,
    },
    /// Removes extents that are no longer part of any file. The extents belong to deleted or truncated files that had
    /// too many extents to remove at once. The leader proposes this action while `cluster::has_garbage` is true.
    /// Outcome: `Done`.
    CollectGarbage {
        /// The maximum number of records to remove.
        limit: u32,
    },
    /// Condemns (marks for deletion) each of these blocks that no file references. Outcome: `Condemned`.
    CondemnBlocks {
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Removes the deletion records of the blocks that were marked for deletion in one generation. The leader proposes
    /// this action once the replicas that predate that generation are deleted or are treated as deleted. Outcome:
    /// `Done`.
    CloseCondemned {
        /// The generation.
        generation: Generation,
    },
    /// Removes repaired replicas from the repair queue. A replica stays in the queue if its generation is older than
    /// its queue entry requires. Outcome: `Done`.
    RecordRepaired {
        /// The repaired replicas, each as its block, its disk and its generation.
        repaired: Vec<(BlockId, DiskId, Generation)>,
    },
    /// Opens a session, and records the certificate that owns it. Outcome: `Session`.
    OpenSessionOf {
        /// As in `OpenSession`.
        client: String,
        /// As in `OpenSession`.
        slots: u16,
        /// The name in the client's certificate.
        certificate: String,
    },
    /// Revokes certificates. Outcome: `Done`.
    Revoke(Revocation),
    /// Sets what a client's certificate authorizes. Outcome: `Done`.
    Grant {
        /// The name in the certificate.
        certificate: String,
        /// The grant. `None` authorizes nothing.
        grant: Option<Grant>,
    },
    /// Adds old directory entries to the index of names, as a step of the migration. Outcome: `Done`.
    IndexNames {
        /// The maximum number of entries to index.
        limit: u32,
    },
    /// Sets the placement weight of a chunk server or disk, which is the share of its capacity that placement may use.
    /// Outcome: `Done`.
    SetWeight {
        /// The chunk server or disk.
        of: Weighed,
        /// The share, in percent.
        percent: u32,
        /// The number of partitions that the server or disk has now, which is used to show the progress of draining.
        partitions: u32,
    },
    /// Removes a chunk server permanently and increments the epoch of the partition table. The epoch must still be
    /// `base`, and the table must not contain any of the server's disks. Outcome: `TableInstalled`.
    RemoveChunkServer {
        /// The epoch of the table that the leader checked.
        base: TableEpoch,
        /// The name of the server.
        name: String,
        /// The IDs of the server's current and earlier incarnations.
        nodes: Vec<ChunkNodeId>,
    },
    /// Creates or removes a token with which machines join the cluster. Outcome: `Done`.
    PutToken {
        /// The token.
        token: TokenId,
        /// The terms of the token. `None` removes the token.
        terms: Option<TokenTerms>,
    },
    /// Uses a token for a joining machine. Outcome: `Done`, or `NotApplicable` if the token can no longer be used.
    UseToken {
        /// The token.
        token: TokenId,
        /// The names in the machine's client certificates, which receive the token's grant.
        mounts: Vec<String>,
    },
    /// Begins a backup. Every block that files reference is retained until `ForgetBackup` removes the backup. Outcome:
    /// `Backup`.
    BeginBackup {
        /// The time until which the blocks are retained.
        until: Timestamp,
    },
    /// Ends a backup. The backup contains nothing that is written after this command. Outcome: `Done`, or
    /// `NotApplicable` if the backup's record has already been removed.
    EndBackup {
        /// The backup.
        backup: BackupId,
    },
    /// Removes the record of a backup, so that the blocks that were retained for the backup may be deleted. Outcome:
    /// `Done`.
    ForgetBackup {
        /// The backup.
        backup: BackupId,
    },
    /// Stops retaining these blocks for backups, except for the blocks that a backup still needs. Outcome: `Done`.
    ReleaseBlocks {
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Sets the replication factor of the files in and below a directory. Outcome: `Done`.
    SetReplicas {
        /// The directory.
        folder: InodeId,
        /// The replication factor. `None` inherits it from the parent directory.
        replicas: Option<u8>,
    },
    /// Continues scanning the directories whose files must move to another pool. Adds the next directory entries to the
    /// conversion queue. Outcome: `Done`.
    WalkFolders,
    /// Continues moving the blocks of these files to the pools that the files' directories require. Outcome: `Done`.
    ConvertFiles {
        /// The files.
        files: Vec<InodeId>,
        /// The blocks of these files that are now stored in the target pools.
        stored: ConvertedBlocks,
    },
    /// Removes a directory pool from the partition table, unless it is in use. Outcome: `Done`.
    RemovePool {
        /// The pool.
        pool: PoolId,
    },
    /// Records keys. Outcome: `Done`; `BadSequence` if the access list has changed; `NotApplicable` if the token cannot
    /// be used.
    RecordKeys {
        /// The change count of the access list at the time when the leader checked the keys.
        base: u64,
        /// The keys. A key that was revoked stays revoked.
        keys: Vec<NamedKey>,
        /// The join token, as in `UseToken`. If a token is given, previously recorded keys with the same names are
        /// revoked.
        token: Option<TokenId>,
    },
    /// From now on, the cluster admits a certificate from the joining CA only if the certificate's key has been
    /// recorded. Outcome: `Done`.
    RequireKeyRecords,
    /// Stores the position at which the next leader continues the inventory. Outcome: `Done`.
    RecordInventoryPosition {
        /// The disk.
        disk: DiskId,
        /// The last block of the disk that has been compared.
        after: Option<BlockId>,
    },
    /// Switches defragmentation on or off. Outcome: `Done`.
    SetDefrag {
        /// Whether defragmentation may rewrite data.
        enabled: bool,
    },
    /// Queues old extents for defragmentation, as a step of the migration. Outcome: `Done`.
    ScanForDefrag,
    /// Completes one step of defragmentation. A rewrite that is no longer valid is skipped. Outcome: `Done`.
    Defragment(Defragmented),
    /// Creates a snapshot of a directory. Outcome: `Snapshot`.
    CreateSnapshot(NewSnapshot),
    /// Deletes a snapshot, if it exists. Outcome: `Done`, or `Held`.
    DeleteSnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
    },
    /// Gives a snapshot a new name and UUID. Outcome: `Snapshot`, with the error `Stale` if the snapshot does not exist.
    RenameSnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The new name.
        name: String,
        /// The new ID.
        uuid: SnapshotUuid,
    },
    /// Removes old versions that only deleted snapshots needed. The leader proposes this action while
    /// `catalog::is_releasing` is true. Outcome: `Done`.
    ReleaseHistory {
        /// The maximum number of versions to examine.
        limit: u32,
    },
    /// Sets the schedule of a directory's snapshots. Outcome: `Done`.
    SetSnapshotSchedule {
        /// The directory.
        directory: InodeId,
        /// The schedule. `None` removes it.
        schedule: Option<Schedule>,
    },
    /// Replaces the quota of a directory. Outcome: `Done`, or `NotApplicable` if the directory does not exist or is out
    /// of the manager's reach.
    SetQuota {
        /// The directory.
        directory: InodeId,
        /// The quota.
        quota: Quota,
        /// The granted directory of the sender, or `None` for an administrator.
        manager: Option<InodeId>,
    },
    /// Carries changes of usage towards the root while `reports::is_behind` is true. As a step of the migration, it
    /// also counts old inodes. Outcome: `Done`.
    CountUsage {
        /// The maximum number of inodes to examine.
        limit: u32,
    },
    /// Makes a certificate a manager. Outcome: `Done`, or `NotApplicable` if the certificate has no suitable grant.
    AppointManager {
        /// The name in the certificate.
        certificate: String,
    },
    /// Changes the catalog of the S3 gateways. Outcome: `Catalog`.
    ChangeCatalog(CatalogChange),
    /// Creates a token with which clients join as managers. Outcome: `Done`.
    PutManagerToken {
        /// The token.
        token: TokenId,
        /// The terms of the token.
        terms: TokenTerms,
    },
    /// Replaces exclusive leases of a session with claims. Inodes whose lease the session does not hold are ignored.
    /// Only the logs of earlier releases contain this action. Outcome: `Done`.
    RevokeLeases {
        /// The session.
        session: SessionId,
        /// The inodes.
        inodes: Vec<InodeId>,
    },
    /// Ends a session like `EndSession`, but keeps what `ResumeSession` needs. The session's exclusive leases and locks
    /// become claims. Outcome: `Done`.
    ExpireSession {
        /// The session.
        session: SessionId,
    },
    /// Starts the next epoch of a session that exists or has expired, unless that epoch has already started. Outcome:
    /// `Session`, or `NotApplicable`.
    ResumeSession {
        /// The session.
        session: SessionId,
        /// The session's epoch so far.
        epoch: SessionEpoch,
    },
    /// Places holds on snapshots. Outcome: `Holds`, or `NotApplicable` if the session is not an open session of the
    /// holder.
    PlaceHolds {
        /// The owner of the holds.
        holder: Holder,
        /// The session of the client that has sent the request, or `None` for an administrator.
        session: Option<SessionId>,
        /// The holds.
        new: NewHolds,
    },
    /// Releases those of the holds that exist. Outcome: `Done`.
    ReleaseHolds {
        /// The holds.
        holds: Vec<HoldId>,
    },
    /// Sets how often a directory should receive snapshots. Outcome: `Done`, or `NotApplicable` if there is no such
    /// directory.
    ExpectTransfers {
        /// The directory.
        directory: InodeId,
        /// The longest time between two transfers, in seconds. `None` means that no transfer is expected.
        within_s: Option<u64>,
    },
    /// Takes ranges out of the defragmentation queue until their snapshots are deleted. Outcome: `Done`.
    DeferDefrag {
        /// The ranges.
        ranges: Vec<SharedRange>,
    },
    /// Returns some of the ranges that have waited for a snapshot to the defragmentation queue. Outcome: `Done`.
    ResumeDefrag {
        /// The deleted snapshot.
        snapshot: SnapshotId,
    },
    /// Works like `Mutate` for a `Mutation::CopyFromSnapshot` whose extents the leader has found.
    /// Outcome: as for `Mutate`.
    CopyFromSnapshot {
        /// The session, slot and sequence number that identify the mutation.
        stamp: Stamp,
        /// The mutation to apply.
        mutation: Mutation,
        /// The inodes with a mutation fence.
        pinned: Vec<InodeId>,
        /// The extents to share.
        source: SourceExtents,
    },
    /// Performs a step of a restore. Outcome: `Done`, or `NotApplicable` if the session has ended or the directory is
    /// out of its reach.
    ChangeRestore(RestoreChange),
    /// Works like `SetReplicas` for a class with a disk label or an erasure code. Outcome: `Done`.
    SetClass {
        /// The directory.
        directory: InodeId,
        /// The class.
        class: StorageClass,
    },
    /// Sets or removes the label of disks. Outcome: `Done`.
    LabelDisks {
        /// The disks.
        disks: Vec<DiskId>,
        /// The label.
        label: Option<DiskLabel>,
    },
    /// Points the references of waiting blocks at their copies, as far as these are stored. Outcome: `Done`.
    ConvertBlocks {
        /// The entries of the queue.
        entries: Vec<WaitingBlock>,
        /// The copies.
        stored: ConvertedBlocks,
    },
    /// Records whether a session is idle. Outcome: `Done`, or `NotApplicable` if the session has ended or has another
    /// epoch.
    SetIdle {
        /// The session.
        session: SessionId,
        /// The session's epoch.
        epoch: SessionEpoch,
        /// Whether the session is idle.
        is_idle: bool,
    },
    /// Records in the claims of other sessions how a session has used inodes without a mutation. Outcome: `Done`.
    UseClaimed {
        /// The session.
        session: SessionId,
        /// The inodes, each with its use.
        uses: Vec<(InodeId, Use)>,
    },
    /// Leaves waiting blocks in their replicas. Outcome: `Done`.
    KeepReplicas {
        /// The entries of the queue, each with the pool in which its block would be larger.
        kept: Vec<(WaitingBlock, PoolId)>,
    },
    /// Configures the trash, or destroys some of its entries.
    ChangeTrash(TrashChange),
    /// Replaces the exclusive leases and the locks of a session with claims, like `ExpireSession`. The session keeps its
    /// open files and its holds, but is served again only after `ResumeSession`. Outcome: `Done`.
    ExpireLocks {
        /// The session.
        session: SessionId,
    },
    /// Begins, changes or ends the maintenance of servers. Outcome: `Done`, or `NotApplicable` if the check that the
    /// servers may stop has missed another maintenance.
    SetMaintenance {
        /// The names of the servers.
        servers: Vec<String>,
        /// The duration from the command's time, in seconds. 0 ends the maintenance.
        for_s: u64,
        /// The servers in maintenance that the check has counted as stopped.
        counted: Vec<String>,
    },
    /// Works like `Grant`, but the certificate's sessions continue. Outcome: `Done`, or `NotApplicable` unless the new
    /// grant is an [extension](crate::access::is_extension) of the present one.
    ExtendGrant {
        /// The name in the certificate.
        certificate: String,
        /// The grant.
        grant: Grant,
    },
    /// Allows a rollback of the upgrade until a time. It applies in every format. Outcome: `Done`.
    SetWayBack {
        /// The time, in seconds since 1970. 0 ends the permission.
        until_s: u64,
    },
    /// Records that a chunk server has opened disks. Outcome: `Done`.
    OpenDisks {
        /// The number of the opening, which the server writes on these disks when it stops cleanly.
        opening: u64,
        /// The disks, each with whether it needs a check. A check that is already due stays due.
        disks: Vec<(DiskId, bool)>,
    },
    /// Records that all blocks that a disk lacks are in the repair queue. Outcome: `Done`.
    RecordDiskCheck {
        /// The disk.
        disk: DiskId,
        /// The opening during which the check began. If the disk was opened again since, the command does nothing.
        opening: u64,
    },
    /// Performs a step of the suspension of access after a restore or a recovery. Outcome: `Done`.
    ChangeSuspension(SuspensionChange),
}

/// A use of an inode that can conflict with the changes that another session has buffered for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Use {
    /// The attributes or the data of a file were read, or a directory was listed.
    Read,
    /// A name was looked up in a directory.
    Lookup(Name),
    /// The contents were set, even if they have stayed the same.
    Overwrite,
    /// The mode, the owner or the group was set, even if it has stayed the same.
    SetPermissions,
    /// A name was removed from a directory.
    Remove(Name),
}

/// The extents in the first part of a range that is copied out of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceExtents {
    /// The offsets of all extents that overlap the part, in ascending order.
    pub offsets: Vec<u64>,
    /// The end of the part, which lies within the range and within the file.
    pub end: u64,
}

/// The right that a client receives in addition to its grant when it joins with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appointment {
    /// No further right.
    None,
    /// The client may run an S3 gateway.
    Gateway,
    /// The client may set quotas and create snapshots below its directory.
    Manager,
}

/// A change of the access keys, the buckets or the certificates of the S3 gateways.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// Creates an access key. Fails with `Exists` if another key has the name, and with `NoSpace` at the limit.
    CreateKey {
        /// The name of the key.
        name: String,
        /// The key.
        key: AccessKey,
    },
    /// Removes an access key. Fails with `NotFound` if there is no such key.
    RemoveKey {
        /// The name of the key.
        name: String,
    },
    /// Adds a directory as a bucket. Fails with `Exists` if another bucket has the name or the directory.
    AddBucket {
        /// The name of the bucket.
        name: String,
        /// The directory.
        directory: InodeId,
        /// The granted directory of the sender.
        within: InodeId,
    },
    /// Removes a bucket, but not its directory. Fails with `NotFound` if there is no such bucket.
    RemoveBucket {
        /// The name of the bucket.
        name: String,
    },
    /// Makes a certificate a gateway. Fails with `NotFound` unless the certificate has a recorded grant.
    AppointGateway {
        /// The name in the certificate.
        certificate: String,
    },
    /// Creates a token for gateways.
    PutToken {
        /// The token.
        token: TokenId,
        /// The terms.
        terms: TokenTerms,
    },
    /// Works like `CreateKey`, and says whether the key may create buckets.
    CreateKeyWith {
        /// The name of the key.
        name: String,
        /// The key.
        key: AccessKey,
        /// Whether the key may create buckets.
        creation: BucketCreation,
    },
    /// Adds an empty directory as a bucket, as `GatewayRequest::CreateBucket` describes.
    CreateBucket {
        /// The name of the bucket.
        name: String,
        /// The directory.
        directory: InodeId,
        /// The granted directory of the sender.
        within: InodeId,
        /// The name of the access key. Old logs may lack it.
        key: Option<String>,
    },
    /// Replaces or ends the anonymous reads of a bucket. Fails with `NotFound` if there is no such bucket.
    SetAnonymous {
        /// The name of the bucket.
        bucket: String,
        /// What anonymous readers may do.
        anonymous: Option<AnonymousReads>,
    },
    /// Allows or forbids expiry, as `CatalogRequest::SetExpiry` describes.
    SetExpiry {
        /// The name of the bucket.
        bucket: String,
        /// The length of a day in seconds, if expiry is allowed.
        day_s: Option<u32>,
    },
    /// Replaces or removes the lifecycle rules of a bucket, as `GatewayRequest::SetLifecycle` describes.
    SetLifecycle {
        /// The directory of the bucket.
        directory: InodeId,
        /// The granted directory of the sender.
        within: InodeId,
        /// The name of the rules' access key, and the rules.
        lifecycle: Option<(String, LifecycleRules)>,
    },
}

/// A step of a rollback, or of a transfer into a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreChange {
    /// Exempts a session from quotas, as `RestoreRequest::Begin` describes.
    Begin {
        /// The session.
        session: SessionId,
        /// The directory that is restored.
        directory: InodeId,
        /// The granted directory of the session.
        granted: InodeId,
        /// How far the usage of the directory will rise at most.
        growth: Usage,
    },
    /// Ends the exemption of a session.
    End {
        /// The session.
        session: SessionId,
    },
    /// Gives a directory the quota, the schedule and the replication factor, each unless it has its own.
    AddSettings {
        /// The directory.
        directory: InodeId,
        /// The granted directory of the sender, which must lie strictly above.
        granted: InodeId,
        /// The settings.
        settings: DirectorySettings,
    },
}

/// A snapshot that is to be created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSnapshot {
    /// The directory.
    pub directory: InodeId,
    /// The name.
    pub name: String,
    /// If the directory already has a snapshot with this name and ID, the command is a retry and returns that snapshot.
    pub uuid: SnapshotUuid,
    /// Whether a schedule creates the snapshot.
    pub is_scheduled: bool,
    /// The granted directory of the manager that creates the snapshot. If a manager of that directory has already
    /// created a snapshot with this name, the command returns that snapshot.
    pub manager: Option<InodeId>,
}

/// Blocks that are on stable storage on all of their owners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConvertedBlocks {
    /// The blocks.
    pub blocks: BTreeSet<BlockId>,
    /// The epoch of the partition table from which the owners of the blocks were taken.
    pub table: TableEpoch,
    /// Every replica of these blocks has at least this generation.
    pub generation: Generation,
}

/// Something that defragmentation examines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DefragItem {
    /// A part of a file whose extents may be merged.
    Range {
        /// The file.
        file: InodeId,
        /// The offset at which the part starts. It ends at the next multiple of `defrag_range_bytes`.
        from: u64,
    },
    /// A block whose extents may be relocated.
    Block(BlockId),
    /// Like `Range`, but gathers only the blocks that are too small to be coded, and joins no extents, so that snapshots
    /// can follow. This item is never queued.
    SmallBlocks {
        /// The file.
        file: InodeId,
        /// As in `Range`.
        from: u64,
    },
}

/// An entry of the queue of blocks that wait to be converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingBlock {
    /// The time at which the block is due, in seconds since the Unix epoch.
    pub due_s: u64,
    /// The block in its present pool.
    pub block: BlockId,
    /// The file whose references change.
    pub inode: InodeId,
}

/// A new block for the data of an item. The block is on stable storage on all of its owners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewrite {
    /// The item.
    pub item: DefragItem,
    /// The digest of the recipe from which the block was built.
    pub digest: BlockHash,
    /// The new block.
    pub block: BlockId,
}

/// A queued file range that cannot be merged because a snapshot shares it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedRange {
    /// The file.
    pub file: InodeId,
    /// The offset at which the range starts.
    pub from: u64,
    /// The time at which the range was last queued.
    pub mark: u64,
    /// The newest snapshot that shares the range.
    pub snapshot: SnapshotId,
}

/// The result of one step of defragmentation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Defragmented {
    /// The new blocks.
    pub rewrites: Vec<Rewrite>,
    /// The items that need no work, each with the time at which it was last queued.
    pub finished: Vec<(DefragItem, u64)>,
    /// The epoch of the partition table from which the owners of the new blocks were taken.
    pub table: TableEpoch,
    /// The lower bound on the generations of the new replicas.
    pub generation: Generation,
    /// Ignored from format 10 on. In an old log, the rewrites are skipped unless this is the newest session.
    pub newest_session: SessionId,
}

impl Action {
    /// Returns an action that does nothing. Once this action has been applied, no earlier proposal is still pending:
    /// each earlier command has been applied, or will never be applied.
    pub fn no_op() -> Self {
        Self::CollectGarbage { limit: 0 }
    }
}
