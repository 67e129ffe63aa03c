//! What all requests have in common: how they are repeated, and how their failures are described.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use cairn_net::membership::Round;
use cairn_net::transport::TransportError;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::{Request, ServiceError, Typed};
use tokio::time::Instant;

use crate::error::ControlError;

/// The delay before a request is repeated while a server starts or a leader is elected.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Repeats an attempt while `again` holds for its outcome, and returns the last outcome. The first attempt that ends
/// after `timeout` is the last one.
pub(crate) async fn repeat<T, F: Future<Output = T>>(
    timeout: Duration,
    delay: Duration,
    attempt: impl Fn() -> F,
    again: impl Fn(&T) -> bool,
) -> T {
    let started = Instant::now();
    loop {
        let outcome = attempt().await;
        if !again(&outcome) || started.elapsed() >= timeout {
            return outcome;
        }
        tokio::time::sleep(delay).await;
    }
}

/// Returns a path in the Cairn file system as a request carries it.
pub(crate) fn path_bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_encoded_bytes().to_vec()
}

/// Returns the contents of the response to a request.
pub(super) fn unpack<Q: Request, T>(
    what: &'static str,
    request: &Typed<Q, T>,
    reply: Q::Reply,
) -> Result<T, ControlError> {
    request.expected.of(reply).map_err(|_| ControlError::UnexpectedResponse { what })
}

/// Returns whether a refusal is the leader's response to a request, and not a sign of trouble in the metadata group.
pub(super) fn is_from_leader(request: &AdminRequest, refusal: &ServiceError) -> bool {
    let needs_chunk_server = matches!(
        request,
        AdminRequest::Check { .. } | AdminRequest::CheckParity { .. } | AdminRequest::VerifyShards { .. }
    );
    match refusal {
        ServiceError::Unavailable { .. } => needs_chunk_server,
        other => matches!(other, ServiceError::Invalid { .. } | ServiceError::Forbidden { .. }),
    }
}

/// Returns the error for a request that has failed at one server.
pub(super) fn failure(address: SocketAddr, what: &'static str, error: TransportError) -> ControlError {
    match error {
        TransportError::Refused { error, .. } => ControlError::Refused { address, what, error },
        TransportError::OtherProtocol { reason, .. } => ControlError::OtherProtocol { address, what, reason },
        other => ControlError::NoResponse { what, tried: vec![(address, reason(&other))] },
    }
}

/// Returns the error for a cluster of another protocol, once most of its servers have refused this program.
pub(super) fn other_protocol(what: &'static str, round: &Round, servers: usize) -> Option<ControlError> {
    let mut refusals =
        round.failures().iter().filter(|(_, error)| matches!(error, TransportError::OtherProtocol { .. }));
    refusals.nth(servers / 2).map(|(address, error)| failure(*address, what, error.clone()))
}

/// Returns the error for a request that has failed at all servers.
pub(super) fn no_response(what: &'static str, round: &Round) -> ControlError {
    let is_silent = |error: &TransportError| matches!(error, TransportError::Unreachable { .. });
    let responding = round.failures().iter().filter(|(_, error)| !is_silent(error)).count();
    if let Some(error) = other_protocol(what, round, responding) {
        return error;
    }
    let tried = round.failures().iter().map(|(address, error)| (*address, reason(error))).collect();
    ControlError::NoResponse { what, tried }
}

/// Describes an error. The description omits the server's address, because the caller prints the address.
fn reason(error: &TransportError) -> String {
    match error {
        TransportError::Unreachable { reason, .. } => format!("cannot be reached: {reason}"),
        TransportError::Identity { reason, .. } => format!("certificate verification failed: {reason}"),
        TransportError::OtherProtocol { reason, .. } => reason.clone(),
        TransportError::NoAnswer { reason, .. } => format!("no response: {reason}"),
        TransportError::Invalid { reason, .. } => format!("invalid response: {reason}"),
        TransportError::Refused { error: ServiceError::NotLeader { leader: None }, .. } => {
            "is running, but the group has no leader, because no majority of the metadata servers is up and connected, \
             or an upgrade is migrating the metadata"
                .to_owned()
        }
        TransportError::Refused { error: ServiceError::NotLeader { leader: Some(leader) }, .. } => {
            format!("is running, and reports that {leader} is the leader")
        }
        TransportError::Refused { error, .. } => error.to_string(),
    }
}
