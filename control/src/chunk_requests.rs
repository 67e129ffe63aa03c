//! Sends requests to the leader with a chunk server's identity, so that the server's machine needs no administrator
//! key.

use std::time::Duration;

use cairn_net::identity::Identity;
use cairn_net::membership::{KnownServers, RENEWED};
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{TransportError, request};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};
use cairn_proto::protocol::{Service, ServiceError};
use cairn_runtime::config::NodeConfig;
use futures::stream::{FuturesUnordered, StreamExt};

use crate::admin_client::reason;
use crate::error::ControlError;

/// The timeout of a request. It is long because the leader may have to count replicas first.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Sends a request to all metadata servers, and returns the leader's response. If no leader responds and one of the
/// servers is too old to support the request, the error is [`ControlError::OldLeader`].
pub(crate) async fn request_from_leader(
    config: &NodeConfig,
    what: &'static str,
    message: &ChunkControlRequest,
) -> Result<ChunkControlReply, ControlError> {
    let renewed = config.data()?.join(RENEWED);
    let transport = &QuicTransport::new(&Identity::load_renewed(&config.identity, &renewed)?)?;
    let send = |address| async move {
        let id = RequestId::random();
        (address, request(transport, address, Service::ChunkControl, id, TIMEOUT, message, Vec::new()).await)
    };
    let servers = KnownServers::kept_beside(&renewed, config.metadata.clone()).list();
    let mut waiting = servers.into_iter().map(send).collect::<FuturesUnordered<_>>();
    let (mut tried, mut too_old) = (Vec::new(), None);
    while let Some((address, response)) = waiting.next().await {
        match response {
            Ok((reply, _)) => return Ok(reply),
            Err(TransportError::Refused { error: error @ ServiceError::Invalid { .. }, .. }) => {
                return Err(ControlError::Refused { address, what, error });
            }
            Err(TransportError::TooOld { .. }) => too_old = Some(ControlError::OldLeader { address, what }),
            Err(error) => tried.push((address, reason(&error))),
        }
    }
    Err(too_old.unwrap_or(ControlError::NoResponse { what, tried }))
}
