//! What a Raft entry carries: a batch of commands. `apply(state, command) -> outcome` is pure: time,
//! ids and random choices are made by the leader and travel in the command.
//!
//! Entries stay in logs and are applied by servers of the next version: variants and fields are
//! only appended, and what `apply` does with an old one changes only behind a feature level.

use std::collections::BTreeSet;

use cairn_common::block::BlockId;
use cairn_common::clock::Timestamp;
use cairn_common::identity::Revocation;
use cairn_common::ids::{
    BackupId, ChunkNodeId, ClusterId, DiskId, Generation, InodeId, MetadataNodeId, PartitionId, PoolId, RequestId,
    SessionEpoch, SessionId, TableEpoch, TokenId,
};
use cairn_common::partition_table::PartitionRow;
use cairn_common::protocol::FsError;
use cairn_common::protocol::access::Grant;
use cairn_common::protocol::access_list::NamedKey;
use cairn_common::protocol::chunk_control::Registration;
use cairn_common::protocol::joining::TokenTerms;
use cairn_common::protocol::metadata::{Mutation, MutationResult, Stamp, TakenFor};
use cairn_common::protocol::weights::Weighed;
use serde::{Deserialize, Serialize};

/// One command of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The leader's hybrid clock when it took the command in; grows from command to command.
    pub time: Timestamp,
    /// Traces the request that caused it.
    pub request: RequestId,
    /// What to do.
    pub action: Action,
}

/// What a command does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Makes the root directory and the counters of a new cluster; nothing if they are there.
    /// Outcome: `Done`.
    Initialize {
        /// The cluster.
        cluster: ClusterId,
        /// Partitions of the default pool, a power of two.
        partitions: u32,
        /// Replicas of the default pool.
        replicas: u8,
    },
    /// A new session. Outcome: `Session`.
    OpenSession {
        /// Host and mount point, for people.
        client: String,
        /// Slots that it gets.
        slots: u16,
    },
    /// Ends a session (closed, expired or evicted): its locks, opens, slots and record go, and files that
    /// only it kept. Outcome: `Done`, also if it is gone already.
    EndSession {
        /// The session.
        session: SessionId,
    },
    /// A mount's change, exactly once. Outcome: `Mutated`, `Fenced`, `BadSequence` or `OutsideFence`.
    Mutate {
        /// Who, and which slot.
        stamp: Stamp,
        /// What.
        mutation: Mutation,
        /// Inodes with a mutation fence: the leader has recalled every lease on them and grants none.
        pinned: Vec<InodeId>,
        /// Sessions that have the file open whose last name goes, one reader each; None if nobody was
        /// asked, and then no file may lose its last name.
        keep_open: Option<Vec<SessionId>>,
        /// Names that must not stand for other directories than these: else the result is `Stale`.
        taken_for: Vec<TakenFor>,
    },
    /// Makes a chunk server known or updates its address, name, domain, disks. Outcome: `Registered`.
    RegisterChunkServer(Registration),
    /// Replaces rows of the partition table if it still has the epoch; the epoch grows by one.
    /// Outcome: `TableInstalled`.
    InstallRows {
        /// The epoch that the leader computed the rows from.
        base: TableEpoch,
        /// Rows that change.
        rows: Vec<(PartitionId, PartitionRow)>,
    },
    /// Replicas that are missing or damaged: work for repair. Outcome: `Done`.
    RecordDamage {
        /// Blocks and the disks that lack them.
        damaged: Vec<(BlockId, DiskId)>,
    },
    /// Replicas that are whole again. Outcome: `Done`.
    RecordRepair {
        /// Blocks and the disks that have them again.
        repaired: Vec<(BlockId, DiskId)>,
    },
    /// Gives out a metadata node id that was never given. Outcome: `MetadataNode`.
    AllocateMetadataNode,
    /// Raises the feature level (never lowers it). Outcome: `Done`.
    RaiseFeatureLevel {
        /// The new level.
        level: u32,
    },
    /// Removes extents that no file shows any more (of deleted and truncated files that had too
    /// many to remove at once). Proposed while `cluster::has_garbage`. Outcome: `Done`.
    CollectGarbage {
        /// Most records to remove.
        limit: u32,
    },
    // From here on: feature level 3. Below it these change nothing.
    /// Condemns these blocks, unless a file refers to them. Outcome: `Condemned`.
    CondemnBlocks {
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Forgets the blocks that were condemned in a generation: older replicas are gone, or count as gone.
    /// Outcome: `Done`.
    CloseCondemned {
        /// The generation.
        generation: Generation,
    },
    /// Replicas that are whole again, and how new they are: too old ones stay in the queue. Outcome: `Done`.
    RecordRepaired {
        /// Blocks, the disks that have them again, and the generations of the replicas.
        repaired: Vec<(BlockId, DiskId, Generation)>,
    },
    // From here on: feature level 4. Below it these change nothing, but for the session.
    /// An `OpenSession` that says whose it is.
    OpenSessionOf {
        /// As in `OpenSession`.
        client: String,
        /// As in `OpenSession`.
        slots: u16,
        /// Name in the mount's certificate.
        certificate: String,
    },
    /// Refuses certificates. Outcome: `Done`.
    Revoke(Revocation),
    /// Says what a mount's certificate opens. Outcome: `Done`.
    Grant {
        /// Its name.
        certificate: String,
        /// None: nothing.
        grant: Option<Grant>,
    },
    /// Records which names inodes have, for names that are older than the feature level. Proposed until
    /// `access::names_are_indexed`. Outcome: `Done`.
    IndexNames {
        /// Most names.
        limit: u32,
    },
    // From here on: feature level 5. Below it these change nothing.
    /// Says how much of the capacity of a chunk server or disk counts in placement. Outcome: `Done`.
    SetWeight {
        /// Which one.
        of: Weighed,
        /// In percent.
        percent: u32,
        /// Partitions that it has, for people who watch them leave.
        partitions: u32,
    },
    /// Removes a chunk server for good if the partition table, which names none of its disks, still has the epoch; the
    /// epoch grows by one. Outcome: `TableInstalled`.
    RemoveChunkServer {
        /// The epoch that the leader looked at.
        base: TableEpoch,
        /// Its name.
        name: String,
        /// Its number, and those of its former lives.
        nodes: Vec<ChunkNodeId>,
    },
    /// Makes a token with which machines join, or removes it. Outcome: `Done`.
    PutToken {
        /// The token.
        token: TokenId,
        /// None: it is removed.
        terms: Option<TokenTerms>,
    },
    /// A machine joins. Outcome: `Done`, or `Fenced` if the token cannot be used any more.
    UseToken {
        /// The token.
        token: TokenId,
        /// Names in the certificates of its mounts, which get what the token grants.
        mounts: Vec<String>,
    },
    /// From here on no block that files refer to goes, until the backup is forgotten. Outcome: `Backup`.
    BeginBackup {
        /// Blocks are kept until then.
        until: Timestamp,
    },
    /// A backup has nothing that is written from here on. Outcome: `Done`, or `Fenced` if it is forgotten already.
    EndBackup {
        /// The backup.
        backup: BackupId,
    },
    /// The blocks of a backup may go. Outcome: `Done`.
    ForgetBackup {
        /// The backup.
        backup: BackupId,
    },
    /// Gives up blocks, unless a backup needs them. Outcome: `Done`.
    ReleaseBlocks {
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Says how many replicas the files in and below a folder have. Outcome: `Done`.
    SetReplicas {
        /// The folder.
        folder: InodeId,
        /// None: as many as the folder above.
        replicas: Option<u8>,
    },
    /// Queues the next entries of directories that wait for their conversion. Outcome: `Done`.
    WalkFolders,
    /// Takes the conversion of files further. Outcome: `Done`.
    ConvertFiles {
        /// The files.
        files: Vec<InodeId>,
        /// Bytes of theirs that are in their own pools now.
        stored: ConvertedBlocks,
    },
    /// Takes a folder pool out of the partition table, unless it is in use. Outcome: `Done`.
    RemovePool {
        /// The pool.
        pool: PoolId,
    },
    // From here on: feature level 6. Below it these change nothing.
    /// Records keys. Outcome: `Done`; `BadSequence` if the access list has changed; `Fenced` if the token cannot be used.
    RecordKeys {
        /// The number of changes of the access list when the leader checked the keys.
        base: u64,
        /// The keys. One that was revoked stays revoked.
        keys: Vec<NamedKey>,
        /// The token with which they join, as in `UseToken`. Earlier keys of their names are then revoked.
        token: Option<TokenId>,
    },
    /// Stops admitting certificates of the joining authority at their first use. Outcome: `Done`.
    RequireKeyRecords,
}

/// Blocks that all of their owners have on stable storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConvertedBlocks {
    /// The blocks.
    pub blocks: BTreeSet<BlockId>,
    /// The table that names these owners.
    pub table: TableEpoch,
    /// No replica is older.
    pub generation: Generation,
}

impl Action {
    /// Does nothing. When it is applied, every command that was proposed before it is applied, too, or never will be.
    pub fn barrier() -> Self {
        Self::CollectGarbage { limit: 0 }
    }
}

/// What became of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It was done.
    Done,
    /// A new session.
    Session {
        /// Its id.
        session: SessionId,
        /// Its epoch.
        epoch: SessionEpoch,
    },
    /// A change was made or has failed, now or earlier (remembered from the slot).
    Mutated {
        /// Its result.
        result: Result<MutationResult, FsError>,
        /// Inodes whose records it wrote or removed, ascending.
        changed: Vec<InodeId>,
        /// It was made earlier: others may have changed all of that since.
        remembered: bool,
    },
    /// The session, the token or the backup is gone, or another; nothing changed.
    Fenced,
    /// The slot's sequence is neither the last nor the next, or the access list has changed; nothing changed.
    BadSequence,
    /// Numbers of a chunk server and its disks, in the order of the registration.
    Registered {
        /// The server.
        node: ChunkNodeId,
        /// Its disks.
        disks: Vec<DiskId>,
    },
    /// The table's epoch now, and whether the rows went in.
    TableInstalled {
        /// Epoch in force.
        epoch: TableEpoch,
        /// False: the base was old, nothing changed.
        installed: bool,
    },
    /// A metadata node id.
    MetadataNode(MetadataNodeId),
    /// The mutation would have affected inodes that have no mutation fence, or that another session holds
    /// exclusively, or would have taken a file's last name although the leader has not asked who has it open. Nothing
    /// changed, the slot neither.
    OutsideFence {
        /// These inodes, ascending.
        inodes: Vec<InodeId>,
    },
    /// Blocks that were condemned together.
    Condemned {
        /// Their generation; None if there were none.
        generation: Option<Generation>,
        /// How many.
        blocks: u32,
    },
    /// A backup has begun.
    Backup(BackupId),
}
