//! The connection of a machine that has a token and no certificate yet.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cairn_net::identity::guest_config;
use cairn_net::transport::quic::{QuicTransport, Tuning};
use cairn_net::transport::{TransportError, request};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::join_token::JoinToken;
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};
use cairn_proto::protocol::{Service, ServiceError};

use crate::admin_client::reason;
use crate::error::ControlError;

/// The description that error messages use for the requests of a joining machine.
pub(crate) const WHAT: &str = "join the cluster";
/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the metadata servers to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A connection without a certificate.
pub(crate) struct Guest {
    transport: QuicTransport,
    metadata: Vec<SocketAddr>,
}

impl Guest {
    pub(crate) fn new(token: &JoinToken) -> Result<Self, ControlError> {
        let transport = QuicTransport::with_tls(token.cluster, guest_config(token.authority)?, Tuning::default())?;
        Ok(Self { transport, metadata: token.metadata.clone() })
    }

    /// Sends a request to the leader. A failed request is retried only if it is certain that no server has carried it
    /// out.
    pub(crate) async fn request(&self, message: &JoiningRequest) -> Result<JoiningReply, ControlError> {
        let started = Instant::now();
        loop {
            match self.try_all(message).await {
                Ok(reply) => return Ok(reply),
                Err((error, may_repeat)) if !may_repeat || started.elapsed() > LEADER_TIMEOUT => return Err(error),
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn try_all(&self, message: &JoiningRequest) -> Result<JoiningReply, (ControlError, bool)> {
        let (mut waiting, mut tried) = (VecDeque::from(self.metadata.clone()), Vec::new());
        while let Some(address) = waiting.pop_front() {
            let (id, service) = (RequestId::random(), Service::Joining);
            let error = match request(&self.transport, address, service, id, TIMEOUT, message, Vec::new()).await {
                Ok((reply, _)) => return Ok(reply),
                Err(error) => error,
            };
            let description = reason(&error);
            match error {
                TransportError::Refused { error: ServiceError::NotLeader { leader }, .. } => {
                    tried.push((address, description));
                    let known = |leader: &SocketAddr| tried.iter().any(|(address, _)| address == leader);
                    if let Some(leader) = leader.filter(|leader| !known(leader)) {
                        waiting.push_front(leader);
                    }
                }
                TransportError::Refused { error, .. } => {
                    return Err((ControlError::Refused { address, what: WHAT, error }, false));
                }
                // A server that does not know this request keeps the whole cluster below the feature level of gateways.
                TransportError::TooOld { .. } if matches!(message, JoiningRequest::IsForGateways { .. }) => {
                    return Ok(JoiningReply::IsForGateways(false));
                }
                TransportError::Unreachable { .. } | TransportError::TooOld { .. } => {
                    tried.push((address, description))
                }
                _ => return Err((ControlError::NoResponse { what: WHAT, tried: vec![(address, description)] }, false)),
            }
        }
        Err((ControlError::NoResponse { what: WHAT, tried }, true))
    }
}
