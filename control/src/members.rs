//! Writes the initial member list that `cairn-meta format` reads. The file consists of `[[member]]` tables with a node
//! ID, an incarnation, a name and an address. `cairnctl` never reads the file.

use std::net::SocketAddr;
use std::path::Path;

use cairn_proto::ids::Incarnation;
use cairn_runtime::durable_file;
use serde::Serialize;

use crate::error::ControlError;

/// The list in the file.
#[derive(Debug, Serialize)]
pub(crate) struct Members {
    /// The members. The list is empty for a server that will be added to an existing group.
    pub(crate) member: Vec<Member>,
}

/// One member.
#[derive(Debug, Serialize)]
pub(crate) struct Member {
    /// The node ID, which is never reused.
    pub(crate) node: u64,
    /// The incarnation of the member's data directory, as a UUID.
    pub(crate) incarnation: String,
    /// The member's name.
    pub(crate) name: String,
    /// The address on which the member listens.
    pub(crate) address: SocketAddr,
}

impl Member {
    /// Creates a member.
    pub(crate) fn new(node: u64, incarnation: Incarnation, name: &str, address: SocketAddr) -> Self {
        Self { node, incarnation: incarnation.to_string(), name: name.to_owned(), address }
    }
}

impl Members {
    /// Returns the text of the file.
    pub(crate) fn to_toml(&self) -> Result<String, ControlError> {
        let name = "the member list".to_owned();
        toml::to_string(self).map_err(|error| ControlError::Failed { name, reason: error.to_string() })
    }

    /// Writes the list.
    pub(crate) fn write(&self, path: &Path) -> Result<(), ControlError> {
        Ok(durable_file::write(path, self.to_toml()?.as_bytes())?)
    }
}
