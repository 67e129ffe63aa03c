//! The losses that stop users right now. A client repeats its [`Stop`]s for as long as it has any, and the leader shows
//! them to administrators.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, SessionId};
use crate::protocol::attributes::NodeKind;

/// The maximum number of stops that one report describes. The report only counts the others.
pub const MAX_REPORTED_STOPS: usize = 16;
/// The maximum number of processes that one stop names.
pub const MAX_STOP_PROCESSES: usize = 8;
/// The maximum number of inodes whose fates one request asks for.
pub const MAX_FATES: usize = 64;
/// The interval at which a client repeats its report, so that a new leader learns of the stops.
pub const STOP_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// What a user has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StopKind {
    /// An exclusive lock.
    Lock,
    /// Changes to a file, while descriptors that are still open were open.
    Descriptor,
    /// Changes to a file.
    File,
    /// A name that was assigned exclusively in a directory.
    Directory,
    /// Any data or names, which no later name may follow.
    Mount,
}

impl StopKind {
    /// Returns the name of the kind for text and JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Descriptor => "descriptor",
            Self::File => "file",
            Self::Directory => "directory",
            Self::Mount => "mount",
        }
    }

    /// Says what fails, and why.
    pub fn effect(self) -> &'static str {
        match self {
            Self::Lock => "an exclusive lock was lost, so all changes on the mount fail",
            Self::Descriptor => "changes were lost while the file was open, so writes through those descriptors fail",
            Self::File => "changes were lost, so writes, renames and links of the file fail",
            Self::Directory => {
                "a new name in the directory was lost and may have been a lock, so all changes on the mount fail"
            }
            Self::Mount => "data or names were lost, so changes of names and attributes fail on the whole mount",
        }
    }

    /// Says how the user ends the stop.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Lock => "end the program that had the lock, or make it unlock or close the file",
            Self::Descriptor => "restart the program, or make it open the file again or call fsync",
            Self::File => "run `sync` on the file, which fails once; the lost changes do not return",
            Self::Directory => {
                "end the job that made it; run `sync` on the directory or on the mount point, which fails once"
            }
            Self::Mount => "run `sync DIRECTORY` on any directory, which fails once; the lost changes do not return",
        }
    }
}

/// A loss that makes changes of a user fail. Its texts come from users, and must be escaped for display.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// What was lost.
    pub kind: StopKind,
    /// The stopped user on the client's machine. `None` stands for all users.
    pub user: Option<u32>,
    /// The file or directory.
    pub inode: InodeId,
    /// Its path from the mount point, or the path that it had before it was removed.
    pub path: Option<Vec<u8>>,
    /// The ID and the name of processes that have the file open. A name is empty if it is unknown.
    pub processes: Vec<(u32, String)>,
}

/// The stops of one mount, as the leader shows them to administrators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedMount {
    /// The client's session.
    pub session: SessionId,
    /// The client's host and mount point.
    pub client: String,
    /// The number of stops.
    pub count: u64,
    /// The first of them.
    pub stops: Vec<Stop>,
}

/// What has become of a file or directory that a client has used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFate {
    /// Its type, if it has a name within the client's grant.
    pub kind: Option<NodeKind>,
    /// Its path, as in [`LossReceipt`](super::losses::LossReceipt). If the session had locked the file, and another
    /// session has removed it, this is its former path.
    pub path: Option<Vec<u8>>,
    /// Whether the file is deleted, and the cluster knows that no other session has used the session's locks on it. A
    /// conflicting lock on the file is such a use, and so is any lock on a file that has taken its name.
    pub are_locks_unused: bool,
}
