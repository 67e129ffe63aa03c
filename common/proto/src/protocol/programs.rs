//! Reports the program versions that run in a cluster. Programs are upgraded one at a time, so an administrator needs
//! to see the progress. These types are part of the `Admin`, `Chunk` and `Metadata` services.

use serde::{Deserialize, Serialize};

use super::{Role, WireVersion};
use crate::ids::SessionId;

/// The maximum length of a string in a [`Program`], in bytes.
pub const MAX_PROGRAM_TEXT: usize = 64;

/// The version information that a program reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The version number, without the commit. See [`Program::release_name`].
    pub release: String,
    /// The newest wire version that the program supports.
    pub wire: String,
    /// The newest feature level that the program supports, or `None` if the program is not a metadata server.
    pub feature_level: Option<u32>,
}

impl Program {
    /// Returns the description of the running program.
    pub fn own(feature_level: Option<u32>) -> Self {
        Self::speaking(WireVersion::ALL[0], feature_level)
    }

    /// Returns the description of a program that is too old to describe itself.
    pub fn first_release(feature_level: Option<u32>) -> Self {
        Self { release: "0.1.0".to_owned(), ..Self::speaking(WireVersion::V1, feature_level) }
    }

    /// Returns the name of the release that the program belongs to. The programs of release 0.2.0 report their version
    /// as 0.1.0. This method recognizes them by their support for `cairn/2`, which release 0.1.0 lacks.
    pub fn release_name(&self) -> &str {
        if self.release == "0.1.0" && self.wire == WireVersion::V2.to_string() { "0.2.0" } else { &self.release }
    }

    fn speaking(wire: WireVersion, feature_level: Option<u32>) -> Self {
        Self { release: env!("CARGO_PKG_VERSION").to_owned(), wire: wire.to_string(), feature_level }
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
    /// The program version, or `None` if the member does not report its version.
    pub program: Option<Program>,
    /// The disk space, if the member is a metadata server that reports it.
    pub room: Option<DataRoom>,
}
