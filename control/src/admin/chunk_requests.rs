//! Sends requests to the leader with a chunk server's identity, so that the server's machine needs no administrator
//! key.

use std::time::Duration;

use cairn_net::identity::Identity;
use cairn_net::membership::{KnownServers, RENEWED, Round};
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{TransportError, request};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::protocol::{Service, ServiceError, Typed};
use cairn_runtime::config::NodeConfig;
use futures::stream::{FuturesUnordered, StreamExt};

use super::client::ELECTION_TIMEOUT;
use super::connect::patient;
use super::requests::{RETRY_DELAY, no_response, repeat, unpack};
use crate::error::ControlError;

/// The timeout of a request. It is long because the leader may have to count replicas first.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Sends a query to all metadata servers, and returns the leader's response, also after an election.
pub(crate) async fn request_from_leader<T>(
    config: &NodeConfig,
    what: &'static str,
    typed: &Typed<ChunkControlRequest, T>,
) -> Result<T, ControlError> {
    let is_leaderless = |reply: &Result<T, ControlError>| matches!(reply, Err(ControlError::NoResponse { .. }));
    repeat(ELECTION_TIMEOUT, RETRY_DELAY, || ask_all(config, what, typed), is_leaderless).await
}

async fn ask_all<T>(
    config: &NodeConfig,
    what: &'static str,
    typed: &Typed<ChunkControlRequest, T>,
) -> Result<T, ControlError> {
    let renewed = config.data()?.join(RENEWED);
    let transport = &QuicTransport::with_tuning(&Identity::load_renewed(&config.identity, &renewed)?, patient())?;
    let send = |address| async move {
        let id = RequestId::random();
        (address, request(transport, address, Service::ChunkControl, id, TIMEOUT, &typed.message, Vec::new()).await)
    };
    let servers = KnownServers::kept_beside(&renewed, config.metadata.clone()).list();
    let mut waiting = servers.into_iter().map(send).collect::<FuturesUnordered<_>>();
    let mut round = Round::new(Vec::new());
    while let Some((address, response)) = waiting.next().await {
        match response {
            Ok((reply, _)) => return unpack(what, typed, reply),
            Err(TransportError::Refused { error: error @ ServiceError::Invalid { .. }, .. }) => {
                return Err(ControlError::Refused { address, what, error });
            }
            Err(error) => round.failed(address, error),
        }
    }
    Err(no_response(what, &round))
}
