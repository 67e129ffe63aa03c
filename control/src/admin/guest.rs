//! The connection of a machine that has a token and no certificate yet.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::identity::guest_config;
use cairn_net::membership::Round;
use cairn_net::transport::quic::{QuicTransport, Tuning};
use cairn_net::transport::{Transport, TransportError, request};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::join_token::JoinToken;
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};
use cairn_proto::protocol::{Service, Typed};
use cairn_runtime::boxed;

use super::requests::{RETRY_DELAY, failure, no_response, repeat, unpack};
use crate::error::ControlError;

/// The description that error messages use for the requests of a joining machine.
const WHAT: &str = "join the cluster";
/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the metadata servers to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection without a certificate.
pub(crate) struct Guest {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) metadata: Vec<SocketAddr>,
}

impl Guest {
    pub(crate) fn new(token: &JoinToken) -> Result<Self, ControlError> {
        // A request that may have arrived goes to no other server, so a silent one gets the whole timeout.
        let tuning = Tuning { idle_timeout: TIMEOUT, ..Tuning::default() };
        let transport = QuicTransport::with_tls(token.cluster, guest_config(token.authority)?, tuning)?;
        Ok(Self { transport: Arc::new(transport), metadata: token.metadata.clone() })
    }

    /// Sends a request to the leader. A failed request is retried only if it is certain that no server has carried it
    /// out.
    pub(crate) async fn request<T>(&self, request: &Typed<JoiningRequest, T>) -> Result<T, ControlError> {
        let attempt = || self.try_all(&request.message);
        let reply = repeat(LEADER_TIMEOUT, RETRY_DELAY, attempt, |reply| matches!(reply, Err((_, true)))).await;
        unpack(WHAT, request, reply.map_err(|(error, _)| error)?)
    }

    /// Tries the servers one after the other. An error says whether the request may be repeated.
    #[boxed]
    async fn try_all(&self, message: &JoiningRequest) -> Result<JoiningReply, (ControlError, bool)> {
        let mut round = Round::new(self.metadata.clone());
        while let Some(address) = round.next_server() {
            let (id, service) = (RequestId::random(), Service::Joining);
            let error = match request(&*self.transport, address, service, id, TIMEOUT, message, Vec::new()).await {
                Ok((reply, _)) => return Ok(reply),
                Err(error) => error,
            };
            if !(error.is_not_leader()
                || matches!(error, TransportError::Unreachable { .. } | TransportError::OtherProtocol { .. }))
            {
                return Err((failure(address, WHAT, error), false));
            }
            round.failed(address, error);
        }
        let error = no_response(WHAT, &round);
        let may_pass = matches!(error, ControlError::NoResponse { .. });
        Err((error, may_pass))
    }
}
