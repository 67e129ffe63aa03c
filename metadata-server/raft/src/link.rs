//! Sends requests to another member over `Transport`, and converts the responses and errors to openraft's types.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use bytes::Bytes;
use cairn_net::transport::{Transport, TransportError, request};
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::{Service, ServiceError, Typed};
use openraft::errors::{NetworkError, RPCError, Unreachable};
use tokio::sync::Notify;

use super::acquaintances::Acquaintances;
use super::commit_notices::SentCommit;
use super::records::Recorded;
use super::retention::Retention;
use super::standing::Standing;
use super::types::{LogId, TypeConfig};
use super::whereabouts::Whereabouts;
use super::wire::{Envelope, MemberIncarnation, RaftReply, RaftRequest};

/// The state that all links of this server share.
pub(super) struct Network {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) cluster: ClusterId,
    pub(super) own: MetadataMember,
    pub(super) acquaintances: Arc<Acquaintances>,
    pub(super) retention: Arc<Retention>,
    pub(super) standing: Arc<Standing>,
    /// The total delay of this server's scheduled wake-ups during the last measurement window, in thousandths of the
    /// window.
    pub(super) late_permille: AtomicU32,
    /// Signals that another server has rejected a message, which may mean that a newer group has replaced this server.
    pub(super) refused: Notify,
    pub(super) whereabouts: Whereabouts,
}

impl Network {
    /// Sends one request from this server.
    pub(super) async fn send(
        &self,
        (to, address): (MemberIncarnation, SocketAddr),
        message: RaftRequest,
        payload: Vec<Bytes>,
        timeout: Duration,
    ) -> Result<RaftReply, TransportError> {
        let envelope = Envelope { cluster: self.cluster, from: MemberIncarnation::of(&self.own), to, request: message };
        Ok(request(&*self.transport, address, Service::Raft, RequestId::random(), timeout, &envelope, payload).await?.0)
    }
}

/// The link to one member. openraft replaces it when the member's record changes.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) network: Arc<Network>,
    pub(super) target: MetadataMember,
    pub(super) sent_commit: SentCommit<Option<LogId>>,
}

impl Link {
    pub(super) fn new(network: Arc<Network>, target: MetadataMember) -> Self {
        Self { network, target, sent_commit: SentCommit::default() }
    }

    /// Sends one request.
    pub(super) async fn send<T>(
        &self,
        typed: Typed<RaftRequest, T>,
        payload: Vec<Bytes>,
        timeout: Duration,
    ) -> Result<T, TransportError> {
        let (to, address) = (MemberIncarnation::of(&self.target), self.network.whereabouts.address_of(&self.target));
        let reply = self.network.send((to, address), typed.message, payload, timeout).await;
        if matches!(reply, Err(TransportError::Refused { error: ServiceError::Forbidden { .. }, .. })) {
            self.network.refused.notify_one();
        }
        typed.expected.of(reply?).map_err(|error| TransportError::invalid(address, error))
    }

    /// Sends one request and converts a failure to openraft's error type.
    pub(super) async fn ask<T>(
        &self,
        message: Typed<RaftRequest, T>,
        payload: Vec<Bytes>,
        timeout: Duration,
    ) -> Result<T, Failure> {
        self.send(message, payload, timeout).await.map_err(|error| rpc_error(&error))
    }

    /// Records the target durably as a peer. Call this before a response from the target is counted.
    pub(super) async fn meet(&self) -> Result<(), Failure> {
        let met = self.network.acquaintances.meet(MemberIncarnation::of(&self.target)).await;
        met.map_err(|error| NetworkError::new(&error).into())
    }
}

pub(super) type Failure = RPCError<TypeConfig>;

/// Converts a transport error to openraft's error type. `Unreachable` makes openraft wait before it retries.
fn rpc_error(error: &TransportError) -> Failure {
    match error {
        TransportError::Refused {
            error: ServiceError::Forbidden { .. } | ServiceError::Unavailable { .. }, ..
        } => Unreachable::new(error).into(),
        TransportError::NoAnswer { .. } | TransportError::Invalid { .. } | TransportError::Refused { .. } => {
            NetworkError::new(error).into()
        }
        // The request was not sent.
        _ => Unreachable::new(error).into(),
    }
}

/// Converts a response to openraft's type.
pub(super) fn restored<T: Recorded>(record: T::Record) -> Result<T, Failure> {
    T::restore(record).map_err(|error| NetworkError::new(&error).into())
}
