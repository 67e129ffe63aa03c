//! The handling of requests and responses that all transports share.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;

use super::frame::Status;
use super::{Answer, Incoming, PeerIdentity, RequestHandler, TransportError};
use cairn_proto::codec;
use cairn_proto::protocol::ServiceError;

/// Returns the total size of a payload that consists of several buffers.
pub(super) fn payload_bytes(payload: &[Bytes]) -> usize {
    payload.iter().map(Bytes::len).sum()
}

/// Passes a request to the handler and returns its response.
pub(super) async fn handle(
    handler: &dyn RequestHandler,
    peer: Arc<PeerIdentity>,
    incoming: Incoming,
) -> Result<Answer, ServiceError> {
    // A panic fails only this request. The panic hook has already logged its location.
    AssertUnwindSafe(handler.handle(peer, incoming)).catch_unwind().await.unwrap_or_else(|_| {
        tracing::error!("the handler panicked");
        Err(ServiceError::Internal { reason: "the handler panicked; the server's log has the details".to_owned() })
    })
}

/// Converts a handler's result into the response to send. Returns None if an error cannot be encoded, which is a bug.
pub(super) fn outgoing(result: Result<Answer, ServiceError>) -> Option<(Status, Answer)> {
    let error = match result {
        Ok(answer) => return Some((Status::Answer, answer)),
        Err(error) => error,
    };
    match codec::encode(&error) {
        Ok(bytes) => Some((Status::Error, Answer { header: bytes.into(), payload: Vec::new() })),
        Err(error) => {
            tracing::error!(%error, "cannot encode an error response");
            None
        }
    }
}

/// Converts a response from a server into the result of the call.
pub(super) fn received(
    address: SocketAddr,
    status: Status,
    header: Bytes,
    payload: Bytes,
) -> Result<Answer, TransportError> {
    match status {
        Status::Answer => Ok(Answer { header, payload: if payload.is_empty() { Vec::new() } else { vec![payload] } }),
        Status::Error => Err(match codec::decode(&header) {
            Ok(error) => TransportError::Refused { address, error },
            Err(error) => TransportError::Invalid { address, reason: error.to_string() },
        }),
    }
}

/// Returns the metric label for the outcome of a call.
pub(super) fn outcome(result: &Result<Answer, TransportError>) -> &'static str {
    match result {
        Ok(_) => "ok",
        Err(TransportError::Unreachable { .. }) => "unreachable",
        Err(TransportError::Identity { .. }) => "identity",
        Err(TransportError::NoAnswer { .. }) => "no_answer",
        Err(TransportError::Invalid { .. }) => "invalid",
        Err(TransportError::OtherProtocol { .. }) => "other_protocol",
        Err(TransportError::Refused { .. }) => "refused",
    }
}
