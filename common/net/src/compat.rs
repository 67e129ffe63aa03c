//! Deals with peers that run an earlier version of Cairn. The transport fails with `TooOld` instead of sending a request
//! that the peer does not support.

use std::net::SocketAddr;
use std::time::Duration;

use crate::identity::AccessList;
use crate::transport::{Transport, TransportError, ask};
use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::typed;

impl TransportError {
    /// Returns whether the request was not sent because the peer does not support it.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Self::TooOld { .. })
    }
}

/// Turns the result of a request that the peer does not support into `None`.
pub fn if_supported<T>(result: Result<T, TransportError>) -> Result<Option<T>, TransportError> {
    result.map(Some).or_else(|error| if error.is_unsupported() { Ok(None) } else { Err(error) })
}

/// Builds an access list from the revocations, which are the only access rules that a server without access lists
/// provides. Returns `None` if the server does not respond as the leader.
pub(crate) async fn revocations_as_access_list(
    transport: &dyn Transport,
    server: SocketAddr,
    timeout: Duration,
) -> Option<AccessList> {
    let response = ask(transport, server, timeout, &typed!(ChunkControlRequest::Revocations)).await;
    // A cluster with a server of release 0.1.0 is at feature level 1, which has no revocations.
    let Some((count, revoked)) = if_supported(response).ok()? else { return Some(AccessList::default()) };
    let entries = revoked.into_iter().map(AccessEntry::Revocation).collect();
    Some(AccessList::new(count, RecordPolicy::RevocationsOnly, entries))
}
