//! Which programs a cluster consists of: they are updated one after another, so an administrator must see how far that
//! is. Parts of the services `Admin`, `Chunk` and `Metadata`.

use serde::{Deserialize, Serialize};

use super::{Role, WireVersion};
use crate::ids::SessionId;

/// Most bytes of a text in a [`Program`].
pub const MAX_PROGRAM_TEXT: usize = 64;

/// A program as it describes itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// Its version number, without the commit. See [`Program::release_name`].
    pub release: String,
    /// The newest wire version that it speaks.
    pub wire: String,
    /// The newest feature level that it can apply; metadata servers only.
    pub feature_level: Option<u32>,
}

impl Program {
    /// The program that calls this.
    pub fn own(feature_level: Option<u32>) -> Self {
        Self::speaking(WireVersion::ALL[0], feature_level)
    }

    /// A program that is too old to describe itself.
    pub fn first_release(feature_level: Option<u32>) -> Self {
        Self { release: "0.1.0".to_owned(), ..Self::speaking(WireVersion::V1, feature_level) }
    }

    /// Returns the release that the program belongs to. The programs of release 0.2.0 report the version 0.1.0, and
    /// differ from those of release 0.1.0 by speaking `cairn/2`.
    pub fn release_name(&self) -> &str {
        if self.release == "0.1.0" && self.wire == WireVersion::V2.to_string() { "0.2.0" } else { &self.release }
    }

    fn speaking(wire: WireVersion, feature_level: Option<u32>) -> Self {
        Self { release: env!("CARGO_PKG_VERSION").to_owned(), wire: wire.to_string(), feature_level }
    }
}

/// The file system that has a metadata server's data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRoom {
    /// Its size.
    pub capacity_bytes: u64,
    /// What the server can still write.
    pub free_bytes: u64,
}

/// A server or a mount, with its program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// What it is.
    pub role: Role,
    /// A server's name; a mount's host and mount point.
    pub name: String,
    /// A mount's session.
    pub session: Option<SessionId>,
    /// None: it does not say.
    pub program: Option<Program>,
    /// Of a metadata server that says it.
    pub room: Option<DataRoom>,
}
