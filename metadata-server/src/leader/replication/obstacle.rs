//! The reasons why background work cannot store a block, and their remedies.

use std::fmt;

use cairn_proto::ids::DiskId;
use cairn_proto::protocol::waiting_work::{WaitingWork, WorkKind};

/// Why a block was not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The blocks that earlier work has replaced are still being deleted. This needs no attention.
    Paced,
    /// A disk has reached its floor. `is_retained` says that the work would continue if it freed the old block.
    Floor { disk: DiskId, server: String, is_retained: bool },
    /// This server is down, or its disk has failed.
    Down(String),
    /// The pool needs this many servers.
    TooFewServers(u8),
    /// A request has failed with this error.
    Failed(String),
}

impl Obstacle {
    fn cause(&self) -> String {
        match self {
            Self::Paced => "replaced blocks are being deleted".to_owned(),
            Self::Floor { disk, server, .. } => {
                format!("the remaining space on disk {disk} of {server} is kept for applications")
            }
            Self::Down(server) => format!("{server} is down or has a failed disk"),
            Self::TooFewServers(width) => format!("too few disks are assigned for {width} replicas or shards"),
            Self::Failed(error) => error.clone(),
        }
    }

    fn remedy(&self) -> &'static str {
        match self {
            Self::Paced => "no action is needed",
            Self::Floor { is_retained: false, .. } => "delete files, or add disks with the same label",
            Self::Floor { is_retained: true, .. } => {
                "delete files, add disks, or remove the metadata backups, snapshots and clones that retain the old blocks"
            }
            Self::Down(_) => "start or replace it, or run `cairnctl repair` if other servers can take over",
            Self::TooFewServers(_) => "add a chunk server, unless a repair or the placement is in progress",
            Self::Failed(_) => "if this persists, see the server's log and run `cairnctl fsck`",
        }
    }

    /// Returns the report for an administrator.
    pub(crate) fn report(&self, kind: WorkKind) -> WaitingWork {
        WaitingWork { kind, cause: self.cause(), remedy: self.remedy().to_owned() }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.cause(), self.remedy())
    }
}

impl From<String> for Obstacle {
    fn from(error: String) -> Self {
        Self::Failed(error)
    }
}
