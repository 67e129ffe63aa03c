//! The network transport: QUIC over UDP, with mutual TLS 1.3 authentication. Each request uses one bidirectional
//! stream.
//!
//! [`QuicTransport`] sends requests, and [`QuicServer`] serves them. Raft, metadata and bulk data traffic to the same
//! server use separate connections ([`lane::Lane`]). Each connection has a single lock and a single driver task, so the
//! kinds of traffic would delay each other on a shared connection. The transport retries a request only if no byte of
//! the request was read, or if a chunk server turns out to have closed a quiet connection. In all other cases, only the
//! caller knows whether the request is safe to repeat. The transport keeps no persistent state.

mod admission;
mod batching;
mod budget;
mod client;
mod congestion;
mod exit;
#[cfg(test)]
mod half_sent;
mod lane;
mod link;
mod liveness;
mod observed;
mod pool;
mod refusal;
mod reset_key;
mod server;
mod socket;
mod stream;
mod tuning;

pub use client::QuicTransport;
pub use exit::close_before_exit;
pub use server::{QuicServer, QuicServerHandle};
pub use tuning::Tuning;

use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, VarInt};

use crate::identity::IdentityError;
use cairn_proto::protocol::Protocol;

/// An error in setting up an endpoint.
#[derive(Debug, thiserror::Error)]
pub enum QuicError {
    /// The UDP socket could not be opened.
    #[error(
        "cannot open UDP socket {address}: {source}; check that the address belongs to this machine and is not \
             in use"
    )]
    Socket {
        /// The address of the socket.
        address: std::net::SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// A certificate or a key is unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The TLS configuration cannot be used with QUIC.
    #[error("TLS cannot be used for QUIC: {reason}")]
    Tls {
        /// The cause.
        reason: String,
    },
}

/// The close code for a connection that is no longer needed.
const CLOSE_DONE: VarInt = VarInt::from_u32(0);
/// The close code for a connection that ends because the peer's port has become unreachable. Only the local side sees
/// this code, because the peer can no longer be reached.
const CLOSE_UNREACHABLE: VarInt = VarInt::from_u32(1);
/// The close code for a peer that speaks another protocol, or whose certificate has no valid identity or is not recorded
/// in the cluster. Every release prints the reason, and does not take it for an outage.
const CLOSE_NOBODY: VarInt = VarInt::from_u32(2);
/// The close code for a peer whose certificate was revoked.
const CLOSE_REVOKED: VarInt = VarInt::from_u32(3);
/// The close code for a connection that exceeds a connection limit.
const CLOSE_TOO_MANY: VarInt = VarInt::from_u32(4);
/// The reason with which a server closes a new connection at a limit, before it has read any request.
const NO_ROOM: &[u8] = b"too many connections";
/// The stream error code for a request that was not processed because the server is shutting down.
const STREAM_NOT_ACCEPTED: VarInt = VarInt::from_u32(16);
/// The stream error code for an invalid frame, or for a response that would arrive too late.
const STREAM_ABORTED: VarInt = VarInt::from_u32(17);

/// Returns the protocol whose name the handshake has chosen.
fn chosen_protocol(connection: &Connection) -> Option<Protocol> {
    Protocol::from_name(&connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol?)
}
