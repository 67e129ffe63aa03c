//! Reports of acknowledged changes that a client could not store. The client sends a [`LossReport`] to the leader,
//! which responds with the paths of the affected files and shows the report to administrators as a [`RecordedLoss`].

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{InodeId, SessionId};

/// The maximum number of losses that one report names. The report only counts the others.
pub const MAX_NAMED_LOSSES: usize = 16;
/// The maximum number of paths in one receipt.
pub const MAX_PATHS_PER_RECEIPT: usize = 1024;
/// The leader shortens each path and each text of a report to this many bytes.
pub const MAX_LOSS_TEXT_BYTES: usize = 1024;

/// What was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LossKind {
    /// Data that was written to a file.
    Data,
    /// A change of a file's size, mode, owner or timestamps.
    Attributes,
    /// A namespace operation, such as the creation or renaming of a file.
    Operation,
    /// The locks on a file.
    Locks,
}

impl LossKind {
    /// Returns the name of the kind for text and JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Attributes => "attributes",
            Self::Operation => "operation",
            Self::Locks => "locks",
        }
    }
}

/// Identifies a file even if its creation was lost, so that the cluster does not know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The file, or the nearest of its ancestors that the cluster should know.
    pub inode: InodeId,
    /// The path from `inode` to the file, with a slash before each name. It is empty if `inode` is the file.
    pub below: Vec<u8>,
}

/// Losses of one client that have a common cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossReport {
    /// A random number. The leader records a report only once, so a client can repeat it to ask for more paths.
    pub id: u64,
    /// The reason why the changes could not be stored.
    pub reason: String,
    /// The location on the client's machine at which the client has saved the changes, if it has.
    pub recovery: Option<String>,
    /// The number of losses.
    pub count: u64,
    /// The amount of lost data, in bytes.
    pub lost_bytes: u64,
    /// The first losses, at most [`MAX_NAMED_LOSSES`].
    pub named: Vec<(LossKind, Place)>,
    /// The directory at which the paths in the receipt begin, which is the root of the client's mount.
    pub top: InodeId,
    /// The inodes whose paths the client wants to know.
    pub wanted: Vec<InodeId>,
}

/// The leader's response to a [`LossReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossReceipt {
    /// The paths of the first wanted inodes, with a slash before each name. The client can ask again for the rest. A
    /// path is `None` if the inode has no name below the report's `top`, or if the client's grant hides the inode.
    pub paths: Vec<Option<Vec<u8>>>,
}

/// A report as the leader shows it to administrators. Its texts come from a client, and must be escaped for display.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedLoss {
    /// The time at which the leader received the report.
    pub time: Timestamp,
    /// The session that sent the report.
    pub session: SessionId,
    /// The name in the client's certificate.
    pub certificate: String,
    /// The client's host and mount point, or `None` if the session had already ended.
    pub client: Option<String>,
    /// As in [`LossReport`].
    pub reason: String,
    /// As in [`LossReport`].
    pub recovery: Option<String>,
    /// As in [`LossReport`].
    pub count: u64,
    /// As in [`LossReport`].
    pub lost_bytes: u64,
    /// The first losses, each with its path from the root of the file system. If the leader does not know a path, it
    /// begins with an inode number, as in `<inode 7>/name`.
    pub named: Vec<(LossKind, Vec<u8>)>,
}

/// A file that a client writes through a shared mapping, in turn with another client's changes. The texts come from
/// that client, and must be escaped for display.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedMapping {
    /// The time at which the leader received the report.
    pub time: Timestamp,
    /// The client's host and mount point, or else the name in its certificate.
    pub client: String,
    /// The path, as in [`RecordedLoss::named`].
    pub path: Vec<u8>,
}
