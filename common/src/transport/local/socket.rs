//! The names of a chunk server's local sockets, and how both ends identify a connection to them.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;

use crate::protocol::WireVersion;
use crate::protocol::chunk::LocalConnection;

/// The version of the messages at [`Socket::Requests`]. A server that learns a newer one listens at both names.
pub(super) const VERSION: WireVersion = WireVersion::V3;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const NETWORK_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// One of the two local sockets of a chunk server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Socket {
    /// It takes requests of the chunk service.
    Requests,
    /// It passes descriptors of segments ([`crate::short_circuit`]).
    Files,
}

impl Socket {
    /// Returns the abstract name for the server with this address. Another protocol gets another number.
    pub(super) fn name(self, server: SocketAddr) -> String {
        match self {
            Self::Requests => format!("\0cairn-requests/3/{server}"),
            Self::Files => format!("\0cairn-blocks/2/{server}"),
        }
    }

    /// Identifies the connection from the socket with the abstract name `client`.
    pub(super) fn connection(self, challenge: u128, namespace: &Namespace, client: &[u8]) -> LocalConnection {
        let mut origin = [0; 16];
        origin.copy_from_slice(&blake3::keyed_hash(&namespace.0, client).as_bytes()[..16]);
        LocalConnection { challenge, origin: u128::from_be_bytes(origin), for_files: self == Self::Files }
    }
}

/// Identifies a network namespace among those of all machines. Within one, only one socket can have a given name.
#[derive(Clone, Debug)]
pub(super) struct Namespace(pub(super) [u8; 32]);

impl Namespace {
    /// Returns the namespace of the calling thread.
    pub(super) fn current() -> io::Result<Self> {
        let named = |path| move |error: io::Error| io::Error::new(error.kind(), format!("cannot read {path}: {error}"));
        let boot = std::fs::read(BOOT_ID).map_err(named(BOOT_ID))?;
        let network = std::fs::metadata(NETWORK_NAMESPACE).map_err(named(NETWORK_NAMESPACE))?;
        Ok(Self(blake3::hash(&[&boot[..], &network.ino().to_be_bytes()].concat()).into()))
    }
}
