//! The client side of the local transport. A request with a large payload is sent over a Unix socket if the server is
//! on this machine. All other requests are sent over the network. If the local connection fails, the request is sent
//! over the network instead.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use super::connecting::{Connector, ServerCheck};
use super::socket::Socket;
use super::stream::{invalid, read_body, write};
use crate::transport::answering::{outcome, payload_bytes, received};
use crate::transport::frame::{ANSWER_BYTES, AnswerFrame, RequestFrame, Status};
use crate::transport::{AdmittedServer, Answer, Call, Transport, TransportError};
use cairn_proto::protocol::Service;
use cairn_runtime::telemetry::metric_names;

/// The minimum payload size for the local socket. For smaller payloads the network is just as fast, and its connections
/// are already open.
const LEAST_BYTES: usize = 64 << 10;
/// The maximum number of idle connections that are kept per server.
const IDLE_MAX: usize = 8;
/// If a server is not on this machine or does not respond on its local socket, the client waits this long before it
/// tries the socket again.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// A transport that bypasses the network for chunk servers on this machine.
pub struct LocalTransport {
    network: Arc<dyn Transport>,
    servers: Mutex<HashMap<SocketAddr, Server>>,
    connector: Connector,
}

/// A local connection that the server has confirmed over QUIC. Such a connection is called attached.
type Connection = (UnixStream, ServerCheck);

/// A server, which may be on this machine.
#[derive(Default)]
struct Server {
    idle: Vec<Connection>,
    /// The client does not try to connect again before this time.
    absent_until: Option<Instant>,
}

impl LocalTransport {
    /// Creates a transport that uses `network` for all requests that it does not send locally.
    pub fn new(network: Arc<dyn Transport>) -> Self {
        Self::with_connector(network.clone(), Connector::new(network))
    }

    pub(super) fn with_connector(network: Arc<dyn Transport>, connector: Connector) -> Self {
        Self { network, servers: Mutex::default(), connector }
    }

    /// Sends a request over the local socket. Returns None if the server is not on this machine or the connection
    /// failed.
    async fn call_here(
        &self,
        address: SocketAddr,
        call: &Call,
        bytes: usize,
    ) -> Option<Result<Answer, TransportError>> {
        let (mut stream, check) = self.connection(address).await?;
        let began = Instant::now();
        let result = match tokio::time::timeout(call.timeout, exchange(&mut stream, call, bytes)).await {
            Ok(Ok((status, header, payload))) => {
                self.keep(address, (stream, check));
                received(address, status, header, payload)
            }
            Ok(Err(error)) => {
                // One possible cause is that this client's certificate has lost its rights, and the server has
                // therefore closed the connection.
                tracing::debug!(%address, %error, "a local connection failed; using the network instead");
                self.remember_absent(address);
                return None;
            }
            Err(_) => Err(TransportError::NoAnswer { address, reason: format!("timed out after {:?}", call.timeout) }),
        };
        metric_names::record_call(call.service, outcome(&result), began.elapsed());
        Some(result)
    }

    async fn connection(&self, address: SocketAddr) -> Option<Connection> {
        {
            let mut servers = self.servers.lock();
            let server = servers.entry(address).or_default();
            // Before a request is sent, a non-blocking read checks whether the server has closed the idle connection.
            while let Some((stream, check)) = server.idle.pop() {
                let closed = stream.try_read(&mut [0]);
                if closed.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) && !check.is_revoked() {
                    return Some((stream, check));
                }
            }
            if server.absent_until.is_some_and(|until| Instant::now() < until) {
                return None;
            }
        }
        match self.connector.connect(address, Socket::Requests).await {
            Ok(connection) => Some(connection),
            Err(error) => {
                tracing::trace!(%address, %error, "no local connection to this server");
                self.remember_absent(address);
                None
            }
        }
    }

    fn remember_absent(&self, address: SocketAddr) {
        let absent_until = Some(Instant::now() + RECONNECT_DELAY);
        self.servers.lock().insert(address, Server { idle: Vec::new(), absent_until });
    }

    fn keep(&self, address: SocketAddr, connection: Connection) {
        let mut servers = self.servers.lock();
        let server = servers.entry(address).or_default();
        if server.idle.len() < IDLE_MAX {
            server.idle.push(connection);
        }
    }
}

async fn exchange(stream: &mut UnixStream, call: &Call, payload_bytes: usize) -> io::Result<(Status, Bytes, Bytes)> {
    let Call { service, request, timeout, ref header, ref payload } = *call;
    let frame = RequestFrame { service, header_bytes: header.len(), payload_bytes, timeout, request };
    write(stream, &frame.encode().map_err(invalid)?, header, payload).await?;
    let mut fixed = [0; ANSWER_BYTES];
    stream.read_exact(&mut fixed).await?;
    let frame = AnswerFrame::decode(&fixed).map_err(invalid)?;
    let (header, payload) = read_body(stream, frame.header_bytes, frame.payload_bytes).await?;
    Ok((frame.status, header, payload))
}

#[async_trait]
impl Transport for LocalTransport {
    async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
        let bytes = payload_bytes(&call.payload);
        if call.service == Service::Chunk
            && bytes >= LEAST_BYTES
            && let Some(result) = self.call_here(address, &call, bytes).await
        {
            return result;
        }
        self.network.call(address, call).await
    }

    fn round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.network.round_trip(server)
    }

    fn shortest_round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.network.shortest_round_trip(server)
    }

    fn moving(&self, server: Option<SocketAddr>) -> Duration {
        self.network.moving(server)
    }

    fn admitted(&self, server: SocketAddr) -> Option<AdmittedServer> {
        self.network.admitted(server)
    }
}
