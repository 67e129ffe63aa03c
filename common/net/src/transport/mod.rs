//! Requests and responses between processes. The simulation provides its own implementation of the [`Transport`] trait.
//! [`quic`] is the network implementation, and [`local`] is a faster path for data between processes on one machine.
//! Block data follows the message as a raw payload.

mod answering;
#[cfg(feature = "fake")]
pub mod fake;
pub mod frame;
mod incompatibility;
pub mod local;
pub mod quic;
pub mod transfer_timeout;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::identity::{Gate, ShownCertificate};
use cairn_proto::codec;
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::{RELEASE, Role, Service, ServiceError, ServiceRequest, Typed};

/// An outgoing request.
#[derive(Clone, Debug)]
pub struct Call {
    /// The service that the request is addressed to.
    pub service: Service,
    /// The ID that traces the request back to the FUSE call that caused it.
    pub request: RequestId,
    /// The timeout, which is extended while data is being transferred ([`transfer_timeout`]). The server may also
    /// abandon the request after this time.
    pub timeout: Duration,
    /// The encoded message.
    pub header: Bytes,
    /// The raw payload. The buffers are sent in order.
    pub payload: Vec<Bytes>,
}

/// A request that a server has received.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The service that the request is addressed to. The transport has checked that the peer's role may use this
    /// service.
    pub service: Service,
    /// The ID that traces the request back to the FUSE call that caused it.
    pub request: RequestId,
    /// The caller's timeout.
    pub timeout: Duration,
    /// The caller's address, or None if it is unknown.
    pub from: Option<SocketAddr>,
    /// The certificate that the peer presented, or `None` for a guest or a simulated peer.
    pub certificate: Option<Arc<ShownCertificate>>,
    /// The encoded message.
    pub header: Bytes,
    /// The raw payload.
    pub payload: Bytes,
}

/// A response.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// The encoded message.
    pub header: Bytes,
    /// The raw payload, as a list of buffers. A received response has at most one buffer.
    pub payload: Vec<Bytes>,
}

/// The identity of a connection's peer, taken from its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PeerIdentity {
    /// The peer's cluster. The value always equals this process's cluster, because the handshake would have failed
    /// otherwise.
    pub cluster: ClusterId,
    /// The peer's role.
    pub role: Role,
    /// The peer's name.
    pub name: String,
}

/// The certificate that a server has presented, together with the access list that admitted it.
#[derive(Clone, Debug)]
pub struct AdmittedServer {
    gate: Arc<Gate>,
    certificate: Arc<ShownCertificate>,
}

impl AdmittedServer {
    /// Returns whether the certificate has been revoked since it was admitted, or its key record has been removed.
    pub fn is_revoked(&self) -> bool {
        self.gate.list().admit(&self.certificate).is_err()
    }
}

/// The reason why a call failed. After any error other than `Refused` and `OtherProtocol`, the server may have executed the
/// request.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TransportError {
    /// No connection could be established, because no server is listening or the network is down.
    #[error("cannot reach {address}: {reason}")]
    Unreachable {
        /// The server's address.
        address: SocketAddr,
        /// The cause.
        reason: String,
    },
    /// One side's certificate is missing, or belongs to another cluster or the wrong role.
    #[error("{address} refuses this certificate, or presents a wrong one: {reason}")]
    Identity {
        /// The server's address.
        address: SocketAddr,
        /// The cause and the remedy.
        reason: String,
    },
    /// The connection failed or the timeout expired while the caller was waiting for the response.
    #[error("no answer from {address}: {reason}")]
    NoAnswer {
        /// The server's address.
        address: SocketAddr,
        /// The cause.
        reason: String,
    },
    /// The response is not a valid frame or message.
    #[error("invalid answer from {address}: {reason}")]
    Invalid {
        /// The server's address.
        address: SocketAddr,
        /// The cause.
        reason: String,
    },
    /// The server belongs to a release with another protocol, so no request was read.
    #[error("{address}: {reason}")]
    OtherProtocol {
        /// The server's address.
        address: SocketAddr,
        /// Both releases, and the remedy.
        reason: String,
        /// Whether the server has proven its identity and knows only earlier protocols.
        is_earlier: bool,
    },
    /// The server responded with an error.
    #[error("{address}: {error}")]
    Refused {
        /// The server's address.
        address: SocketAddr,
        /// The error.
        error: ServiceError,
    },
}

impl TransportError {
    /// Returns the error for a response that cannot be decoded or does not match its request.
    pub fn invalid(address: SocketAddr, reason: impl ToString) -> Self {
        Self::Invalid { address, reason: reason.to_string() }
    }

    /// Returns whether the server has responded that it is not the metadata leader.
    pub fn is_not_leader(&self) -> bool {
        matches!(self, Self::Refused { error: ServiceError::NotLeader { .. }, .. })
    }
}

/// Sends requests.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Sends one request and waits for its response, subject to `call.timeout`.
    async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError>;

    /// Returns the round-trip time to a server, or None if it is unknown.
    fn round_trip(&self, _server: SocketAddr) -> Option<Duration> {
        None
    }

    /// Returns the shortest round-trip time to a server in the last few seconds. The shortest time reflects the network
    /// latency, whereas longer times also include delays that are caused by load.
    fn shortest_round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.round_trip(server)
    }

    /// Returns the total time during which data has been transferred between this process and `server`. If `server` is
    /// None, transfers with all servers count. Returns zero if the transport does not measure this.
    fn moving(&self, _server: Option<SocketAddr>) -> Duration {
        Duration::ZERO
    }

    /// Returns the certificate that the server at this address presented on the most recent connection. Returns `None`
    /// if there has been no connection, or if the transport does not use certificates.
    fn admitted(&self, _server: SocketAddr) -> Option<AdmittedServer> {
        None
    }
}

/// Handles requests. A handler's future may be dropped at any point. If the future is dropped halfway, a retry of the
/// request must be able to complete the work.
#[async_trait]
pub trait RequestHandler: Send + Sync + 'static {
    /// Handles one request.
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError>;

    /// Returns the maximum payload size of the response. The server reserves that much memory before it calls `handle`.
    fn answer_bytes(&self, _incoming: &Incoming) -> usize {
        0
    }

    /// Returns whether peers without a certificate are admitted, as [`Role::Guest`].
    fn admits_guests(&self) -> bool {
        false
    }
}

impl Answer {
    /// Creates a response without a payload.
    pub fn message<T: Serialize>(message: &T) -> Result<Self, ServiceError> {
        Self::with_payload(message, Vec::new())
    }

    /// Creates a response with a payload.
    pub fn with_payload<T: Serialize>(message: &T, payload: Vec<Bytes>) -> Result<Self, ServiceError> {
        let header = codec::encode(message).map_err(|e| ServiceError::Internal { reason: e.to_string() })?;
        Ok(Self { header: header.into(), payload })
    }
}

impl Incoming {
    /// Decodes the message. The error is the only response to a request that this release does not know.
    pub fn message<T: DeserializeOwned>(&self) -> Result<T, ServiceError> {
        codec::decode(&self.header).map_err(|error| ServiceError::Invalid {
            reason: format!(
                "this server runs Cairn {RELEASE} and does not know the request; if the caller is newer, upgrade the \
                 servers first ({error})"
            ),
        })
    }
}

/// Sends one request without a payload under a new request ID, and returns the contents of its response.
pub async fn ask<Q, T>(
    transport: &dyn Transport,
    address: SocketAddr,
    timeout: Duration,
    typed: &Typed<Q, T>,
) -> Result<T, TransportError>
where
    Q: ServiceRequest<Reply: DeserializeOwned> + Serialize + Sync,
{
    let id = RequestId::random();
    let (reply, _) = request(transport, address, Q::SERVICE, id, timeout, &typed.message, Vec::new()).await?;
    typed.expected.of(reply).map_err(|error| TransportError::invalid(address, error))
}

/// Encodes and sends one request, then waits for the response and decodes it. Returns the message and the raw
/// payload.
pub async fn request<Q, R>(
    transport: &dyn Transport,
    address: SocketAddr,
    service: Service,
    request: RequestId,
    timeout: Duration,
    message: &Q,
    payload: Vec<Bytes>,
) -> Result<(R, Bytes), TransportError>
where
    Q: Serialize + Sync,
    R: DeserializeOwned,
{
    let invalid = |error| TransportError::invalid(address, error);
    let header = codec::encode(message).map_err(invalid)?.into();
    let answer = transport.call(address, Call { service, request, timeout, header, payload }).await?;
    let reply = codec::decode(&answer.header).map_err(invalid)?;
    let payload = match answer.payload.len() {
        0 => Bytes::new(),
        1 => answer.payload.into_iter().next().unwrap_or_default(),
        _ => answer.payload.concat().into(),
    };
    Ok((reply, payload))
}
