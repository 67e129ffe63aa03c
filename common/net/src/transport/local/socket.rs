//! The names of a chunk server's local sockets, and how both ends identify a connection to them.

use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;

use cairn_proto::protocol::PROTOCOL;
use cairn_proto::protocol::chunk::LocalConnection;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const NETWORK_NAMESPACE: &str = "/proc/thread-self/ns/net";

/// One of the two local sockets of a chunk server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Socket {
    /// The socket that accepts requests of the `Chunk` service.
    Requests,
    /// The socket that passes file descriptors of segments ([`crate::short_circuit`]).
    Files,
}

impl Socket {
    /// Returns the abstract socket name for the server with this address. It includes the number of the protocol,
    /// so programs that speak different protocols never meet.
    pub(super) fn name(self, server: SocketAddr) -> String {
        match self {
            Self::Requests => format!("\0cairn-requests/{}/{server}", PROTOCOL.0),
            Self::Files => format!("\0cairn-blocks/{}/{server}", PROTOCOL.0),
        }
    }

    /// Returns the ID of a connection to this socket. `client` is the abstract name of the client's socket.
    pub(super) fn connection(self, challenge: u128, namespace: &Namespace, client: &[u8]) -> LocalConnection {
        let mut origin = [0; 16];
        origin.copy_from_slice(&blake3::keyed_hash(&namespace.0, client).as_bytes()[..16]);
        LocalConnection { challenge, origin: u128::from_be_bytes(origin), for_files: self == Self::Files }
    }
}

/// Identifies a network namespace uniquely across all machines. Within a namespace, only one socket can have a given
/// name.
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
