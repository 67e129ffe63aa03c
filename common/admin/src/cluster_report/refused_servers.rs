//! Reports the chunk servers whose registration the leader refuses. The JSON field names are a stable interface: fields
//! may be added but never renamed.

use std::net::SocketAddr;

use cairn_proto::protocol::refused_servers::RefusedServer;
use serde::Serialize;

/// A running chunk server that is not registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RefusedView {
    /// The server's name.
    pub name: String,
    /// The address with which it tries to register.
    pub address: SocketAddr,
    /// Its recorded address if `cairnctl node moved` would admit it, and otherwise null.
    pub moved_from: Option<SocketAddr>,
    /// The cause of the refusal, and the remedy.
    pub reason: String,
}

impl RefusedView {
    /// Converts the leader's record.
    pub fn of(server: &RefusedServer) -> Self {
        let RefusedServer { name, address, moved_from, reason } = server.clone();
        Self { name, address, moved_from, reason }
    }
}
