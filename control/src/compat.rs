//! What `cairnctl` does when a metadata server runs a release that lacks a request.

use std::net::SocketAddr;

use cairn_net::transport::TransportError;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};

use crate::error::ControlError;

/// Returns the error that asks for an update, if the request failed because the server is too old for it.
pub(crate) fn old_leader(what: &'static str, error: &TransportError) -> Option<ControlError> {
    let TransportError::TooOld { address, .. } = *error else { return None };
    Some(ControlError::OldLeader { address, what })
}

/// Returns `None` if the leader is too old for the request.
pub(crate) fn if_supported<T>(response: Result<T, ControlError>) -> Result<Option<T>, ControlError> {
    match response {
        Err(ControlError::OldLeader { .. }) => Ok(None),
        response => response.map(Some),
    }
}

/// Returns an empty result if the leader predates the things that were requested, because its cluster has none of them.
pub(crate) fn or_empty<T: Default>(response: Result<T, ControlError>) -> Result<T, ControlError> {
    if_supported(response).map(Option::unwrap_or_default)
}

/// Explains the failure of a request that some older leaders receive, but do not understand.
pub(crate) fn not_understood(address: SocketAddr, error: ControlError) -> ControlError {
    match error {
        ControlError::UnexpectedResponse { what }
        | ControlError::Refused { what, error: ServiceError::Invalid { .. }, .. } => {
            ControlError::OldLeader { address, what }
        }
        other => other,
    }
}

/// Returns the response that follows from a server being too old for the request. A server that does not know
/// `IsForGateways` keeps the whole cluster below the feature level of gateways.
pub(crate) fn implied_reply(message: &JoiningRequest, error: &TransportError) -> Option<JoiningReply> {
    matches!((message, error), (JoiningRequest::IsForGateways { .. }, TransportError::TooOld { .. }))
        .then_some(JoiningReply::IsForGateways(false))
}
