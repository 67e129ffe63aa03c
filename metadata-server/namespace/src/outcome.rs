//! What the state machine answers to a [command](crate::command).

use cairn_proto::ids::{
    BackupId, ChunkNodeId, DiskId, Generation, InodeId, MetadataNodeId, SessionEpoch, SessionId, SnapshotId, TableEpoch,
};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::holds::HoldError;
use cairn_proto::protocol::metadata::MutationResult;
use serde::{Deserialize, Serialize};

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command was applied.
    Done,
    /// A session was opened.
    Session {
        /// The ID of the session.
        session: SessionId,
        /// The epoch of the session.
        epoch: SessionEpoch,
    },
    /// The mutation has a result, which is a success or an error. The result is either new, or is the stored result of
    /// an earlier attempt of the same request.
    Mutated {
        /// The result of the mutation.
        result: Result<MutationResult, FsError>,
        /// The inodes whose records the mutation wrote or removed, in ascending order.
        changed: Vec<InodeId>,
        /// Whether the result is from an earlier attempt. Other sessions may have changed the inodes since then.
        remembered: bool,
    },
    /// The session, token, backup or directory no longer exists or does not match. Nothing changed.
    NotApplicable,
    /// The command had no effect. For a mutation, the sequence number was wrong: it must repeat the last number of the
    /// request slot (a retry) or be the next number. For `RecordKeys`, the access list has changed.
    BadSequence,
    /// The IDs of a chunk server and its disks, in the order of the registration.
    Registered {
        /// The server.
        node: ChunkNodeId,
        /// The disks of the server.
        disks: Vec<DiskId>,
    },
    /// The result of a change to the partition table.
    TableInstalled {
        /// The current epoch of the table.
        epoch: TableEpoch,
        /// Whether the change was made. It is false if the base epoch was outdated.
        installed: bool,
    },
    /// A newly allocated metadata node ID.
    MetadataNode(MetadataNodeId),
    /// The mutation was rejected for one of three reasons: it needs an inode that has no mutation fence; it needs an
    /// inode that another session holds exclusively; or it removes a file's last link before the leader has asked which
    /// sessions have the file open. Nothing changed, and no result was stored for retries.
    OutsideFence {
        /// The inodes concerned, in ascending order. There are none if a lock request is blocked only by retained locks,
        /// whose holders the leader must ask first.
        inodes: Vec<InodeId>,
    },
    /// The result of marking a batch of blocks for deletion.
    Condemned {
        /// The generation of the blocks, or `None` if no block was condemned.
        generation: Option<Generation>,
        /// The number of blocks that were marked for deletion.
        blocks: u32,
    },
    /// A backup has begun.
    Backup(BackupId),
    /// The new snapshot. The error is `Exists` if the name is taken, `NoSpace` if the directory has too many snapshots,
    /// and `NotFound` or `NotDirectory` if there is no such directory.
    Snapshot(Result<SnapshotId, FsError>),
    /// The result of a `ChangeCatalog`.
    Catalog(Result<(), FsError>),
    /// The snapshot was not deleted, because it has a hold.
    Held,
    /// Whether holds were placed. After an error, nothing has changed.
    Holds(Result<(), HoldError>),
    /// A step of expiry has ended.
    TrashExpired {
        /// The number of destroyed or evicted entries.
        entries: u64,
        /// The allocated bytes of the destroyed files.
        bytes: u64,
    },
}
