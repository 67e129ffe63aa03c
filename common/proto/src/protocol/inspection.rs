//! The requests of `cairnctl top` and `cairnctl info`. An administrator sees everything. A client sees the files that
//! its grant allows, and only the sessions of its own certificate. Paths start at the viewer's root.

use serde::{Deserialize, Serialize};

use crate::ids::{DiskId, InodeId, PoolId, SessionId};
use crate::inode_flags::InodeFlags;
use crate::protocol::attributes::Attributes;
use crate::protocol::load::{LoadOrder, LoadOverview};
use crate::protocol::locks::LockReport;
use crate::protocol::quotas::{DirectoryUsage, InodeUsage};
use crate::protocol::snapshots::SnapshotStatus;
use crate::storage_class::StorageClass;

/// The most items in each list of an overview or of an inode's details.
pub const MAX_LISTED: usize = 100;
/// Stands for a session that the viewer may not see. No session has this ID.
pub const HIDDEN_SESSION: SessionId = SessionId(0);

/// A request that changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InspectRequest {
    /// Returns the current load, and keeps the clients measuring it for a few seconds.
    Load {
        /// The order of the rows.
        order: LoadOrder,
        /// The most rows in each list.
        limit: u32,
    },
    /// Asks the chunk servers about one page of a file's blocks.
    Blocks {
        /// The file.
        inode: InodeId,
        /// The offset at which the page begins.
        from: u64,
    },
    /// Describes a path and its inode. Symbolic links are not followed.
    Path(Vec<u8>),
}

crate::requests! {
    InspectRequest => InspectReply;
    Load -> LoadOverview: { Load(overview) => *overview }
    Blocks -> Option<BlockPage>: { Blocks(page) => Some(page), NotFound => None }
    Path -> PathDetails: { Path(details) => *details }
}

/// The response to an [`InspectRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InspectReply {
    /// The current load.
    Load(Box<LoadOverview>),
    /// A page of a file's blocks.
    Blocks(BlockPage),
    /// The file does not exist.
    NotFound,
    /// The description of a path.
    Path(Box<PathDetails>),
}

/// The description of a path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathDetails {
    /// The inode, or `None` if the leader knows of none at this path.
    pub inode: Option<InodeDetails>,
    /// The last holder on the path that has not sent its buffered changes in time, with the name of its client.
    pub silent: Option<(SessionId, String)>,
    /// The newest snapshots that have another inode at this path, in the form of [`StoredDetails::snapshots`].
    pub replaced: Vec<(Option<Vec<u8>>, SnapshotStatus)>,
    /// The number of all such snapshots.
    pub replaced_count: u64,
}

/// What the replicated state says about an inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredDetails {
    /// The attributes.
    pub attributes: Attributes,
    /// The flags.
    pub flags: InodeFlags,
    /// The class of the file, or of the files in the directory.
    pub class: Option<StorageClass>,
    /// The usage and the tightest limits.
    pub usage: InodeUsage,
    /// The quotas that apply, nearest first.
    pub quotas: Vec<DirectoryUsage>,
    /// The newest snapshots that contain the inode, each with the path of its directory if the viewer may see that.
    pub snapshots: Vec<(Option<Vec<u8>>, SnapshotStatus)>,
    /// The number of all snapshots that contain the inode.
    pub snapshot_count: u64,
}

/// The description of an inode and of its users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeDetails {
    /// The replicated state.
    pub stored: StoredDetails,
    /// False if a client has not sent its buffered changes and locks in time.
    pub is_current: bool,
    /// The session that held the exclusive lease when the request arrived.
    pub exclusive: Option<SessionId>,
    /// The first sessions with a shared lease.
    pub shared: Vec<SessionId>,
    /// The number of all sessions with a shared lease.
    pub shared_count: u64,
    /// Whether the leader has stopped granting leases on the inode.
    pub is_uncached: bool,
    /// The locks. Its list of clients also names the holders of leases.
    pub locks: LockReport,
}

/// Consecutive extents of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockPage {
    /// The extents that are stored in blocks.
    pub blocks: Vec<PlacedBlock>,
    /// The bytes that the metadata servers store.
    pub inline_bytes: u64,
    /// The offset of the next page, if there is one.
    pub next: Option<u64>,
}

/// A range of a file, and the disks that should store its block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedBlock {
    /// The offset in the file.
    pub offset: u64,
    /// The length of the range.
    pub length: u64,
    /// The pool of the block.
    pub pool: PoolId,
    /// The number of replicas or shards that the block should have.
    pub wanted: u8,
    /// The replicas or shards.
    pub parts: Vec<PlacedPart>,
}

/// A replica or a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedPart {
    /// The name of the chunk server.
    pub server: String,
    /// The disk.
    pub disk: DiskId,
    /// The number of the shard, or `None` for a replica.
    pub shard: Option<u8>,
    /// Whether the disk has it and knows of no damage, or `None` if the server does not respond.
    pub is_present: Option<bool>,
}
