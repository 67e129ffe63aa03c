//! The programs that are running, but that the cluster refuses.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{Protocol, Role};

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

/// A peer with which a server has recently had no connection, because it speaks another protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedPeer {
    /// The address of its machine.
    pub address: IpAddr,
    /// The role and the name in its certificate, or `None` if it has shown none that the cluster admits.
    pub certificate: Option<(Role, String)>,
    /// The protocol that it speaks.
    pub protocol: Protocol,
    /// The milliseconds since the last attempt to connect.
    pub silent_ms: u64,
}
