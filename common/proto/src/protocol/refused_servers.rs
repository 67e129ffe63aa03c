//! The chunk servers that are running, but whose registration the leader refuses.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// A chunk server whose latest attempt to register was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedServer {
    /// The server's name.
    pub name: String,
    /// The address with which it tries to register.
    pub address: SocketAddr,
    /// Its recorded address, if it no longer responds there and an administrator can confirm that it has moved.
    pub moved_from: Option<SocketAddr>,
    /// The cause of the refusal, and the remedy.
    pub reason: String,
}
