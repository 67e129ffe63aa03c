//! Reports the program versions that run in a cluster. Programs are upgraded one at a time, so an administrator needs
//! to see the progress. These types are part of the `Admin`, `Chunk` and `Metadata` services.

use serde::{Deserialize, Serialize};

use super::{PROTOCOL, RELEASE, Role};
use crate::ids::SessionId;

/// The maximum length of a string in a [`Program`], in bytes.
pub const MAX_PROGRAM_TEXT: usize = 64;

/// The version information that a program reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The version number, without the commit.
    pub release: String,
    /// The name of the protocol that the program speaks.
    pub wire: String,
    /// The feature level in which the program stores the metadata, or `None` if the program is not a metadata server.
    pub feature_level: Option<u32>,
}

impl Program {
    /// Returns the description of the running program.
    pub fn own(feature_level: Option<u32>) -> Self {
        Self { release: RELEASE.to_owned(), wire: PROTOCOL.to_string(), feature_level }
    }
}

/// The space on the file system that contains a metadata server's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRoom {
    /// The size of the file system, in bytes.
    pub capacity_bytes: u64,
    /// The free space that the server can use, in bytes.
    pub free_bytes: u64,
}

/// A server or a client, and the program that it runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's role.
    pub role: Role,
    /// The name of a server, or the host and mount point of a client.
    pub name: String,
    /// The session, if the member is a client.
    pub session: Option<SessionId>,
    /// The program version, or `None` if the member has not reported it.
    pub program: Option<Program>,
    /// The disk space, if the member is a metadata server that reports it.
    pub room: Option<DataRoom>,
}
