//! Opens a connection to a local socket of a chunk server, and verifies that the intended server is at the other end.
//!
//! The client sends nothing on the socket for this check. It reads a challenge from the listener, and then asks the
//! server over QUIC to confirm the connection. The server confirms the connection only if both processes are in the
//! same network namespace, and the server sent the challenge to a socket with the same name as the client's socket.
//! This check defeats a man-in-the-middle attack. The attacker would have to connect to the server from a socket with
//! that name, but the client has already bound the name.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::{UnixSocket, UnixStream};
use tokio::time::timeout;

use super::socket::{Namespace, Socket};
use crate::transport::{AdmittedServer, Transport, ask};
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::typed;

/// The timeout for the listener's challenge. The timeout is needed because the kernel completes a connection even if
/// the server is stopped or has run out of file descriptors. In those cases the challenge never arrives.
const CHALLENGE_TIMEOUT: Duration = Duration::from_millis(100);
/// The timeout for the server's confirmation, which may include a TLS handshake.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens authenticated local connections.
pub(crate) struct Connector {
    network: Arc<dyn Transport>,
    challenge_timeout: Duration,
    attach_timeout: Duration,
}

/// Checks whether the server of a local connection may still be used.
#[derive(Debug)]
pub(crate) struct ServerCheck(Option<AdmittedServer>);

impl ServerCheck {
    /// Returns whether the server's certificate has been revoked. The caller must then close the connection.
    pub(crate) fn is_revoked(&self) -> bool {
        self.0.as_ref().is_some_and(AdmittedServer::is_revoked)
    }
}

impl Connector {
    /// Creates a connector. For each local connection, the connector asks the server for confirmation over `network`.
    pub(crate) fn new(network: Arc<dyn Transport>) -> Self {
        Self { network, challenge_timeout: CHALLENGE_TIMEOUT, attach_timeout: ATTACH_TIMEOUT }
    }

    /// Like `new`, but with timeouts that are long enough for a busy machine.
    #[cfg(test)]
    pub(crate) fn unhurried(network: Arc<dyn Transport>) -> Self {
        Self { network, challenge_timeout: Duration::from_secs(60), attach_timeout: Duration::from_secs(60) }
    }

    /// Opens a connection. Fails if the server is on another machine, does not serve this client locally, or does not
    /// confirm the connection.
    pub(crate) async fn connect(&self, server: SocketAddr, socket: Socket) -> io::Result<(UnixStream, ServerCheck)> {
        let name = format!("cairn-mount/{:032x}", rand::random::<u128>());
        let greeted = async {
            let own = UnixSocket::new_stream()?;
            own.bind(format!("\0{name}"))?;
            let mut stream = own.connect(socket.name(server)).await?;
            let challenge = stream.read_u128().await?;
            io::Result::Ok((stream, challenge))
        };
        let (stream, challenge) = timeout(self.challenge_timeout, greeted).await??;
        let connection = socket.connection(challenge, &Namespace::current()?, name.as_bytes());
        let (message, bound) = (typed!(ChunkRequest::AttachLocal(connection)), self.attach_timeout);
        match timeout(bound, ask(&*self.network, server, bound, &message)).await?.map_err(io::Error::other)? {
            true => Ok((stream, ServerCheck(self.network.admitted(server)))),
            false => Err(io::Error::other("the server did not confirm the connection")),
        }
    }
}
