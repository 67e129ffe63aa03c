//! The initial member list that `cairn-meta format` reads: `[[member]]` tables with node,
//! incarnation, name and address. Written here, never read.

use std::net::SocketAddr;
use std::path::Path;

use cairn_common::durable_file;
use cairn_common::ids::Incarnation;
use serde::Serialize;

use crate::error::ControlError;

/// The list in the file.
#[derive(Debug, Serialize)]
pub(crate) struct Members {
    /// The members; empty for a server that waits to be taken into a group.
    pub(crate) member: Vec<Member>,
}

/// One member.
#[derive(Debug, Serialize)]
pub(crate) struct Member {
    /// Its number, never reused.
    pub(crate) node: u64,
    /// This life of its folder, as a UUID.
    pub(crate) incarnation: String,
    /// Its name.
    pub(crate) name: String,
    /// Where it listens.
    pub(crate) address: SocketAddr,
}

impl Member {
    /// A member of these parts.
    pub(crate) fn new(node: u64, incarnation: Incarnation, name: &str, address: SocketAddr) -> Self {
        Self { node, incarnation: incarnation.to_string(), name: name.to_owned(), address }
    }
}

impl Members {
    /// Returns the text of the file.
    pub(crate) fn to_toml(&self) -> Result<String, ControlError> {
        let name = "the list of members".to_owned();
        toml::to_string(self).map_err(|error| ControlError::Failed { name, reason: error.to_string() })
    }

    /// Writes the list.
    pub(crate) fn write(&self, path: &Path) -> Result<(), ControlError> {
        Ok(durable_file::write(path, self.to_toml()?.as_bytes())?)
    }
}
