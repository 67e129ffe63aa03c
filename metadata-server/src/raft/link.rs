//! A request to another member over `Transport`, and what its answer or failure is to openraft.

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_common::ids::{ClusterId, RequestId};
use cairn_common::protocol::admin::MetadataMember;
use cairn_common::protocol::{Service, ServiceError};
use cairn_common::transport::{Transport, TransportError, request};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::metrics::RaftMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::sync::Notify;

use super::acquaintances::Acquaintances;
use super::records::Recorded;
use super::types::TypeConfig;
use super::wire::{Envelope, MemberIncarnation, RaftReply, RaftRequest};

/// What all links of this server share.
pub(super) struct Network {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) cluster: ClusterId,
    pub(super) own: MetadataMember,
    pub(super) acquaintances: Arc<Acquaintances>,
    /// Of a thousand parts of its time, this server slept so many lately when it should have run.
    pub(super) late_permille: AtomicU32,
    /// What Raft publishes, once it runs.
    pub(super) published: OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>>,
    /// Notified when another server has refused a message, which may mean that this one was superseded.
    pub(super) refused: Notify,
}

/// The way to one member.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) network: Arc<Network>,
    pub(super) target: MetadataMember,
}

impl Link {
    /// Sends one request.
    pub(super) async fn send(
        &self,
        message: RaftRequest,
        payload: Vec<Bytes>,
        timeout: Duration,
    ) -> Result<RaftReply, TransportError> {
        let envelope = Envelope {
            cluster: self.network.cluster,
            from: MemberIncarnation::of(&self.network.own),
            to: MemberIncarnation::of(&self.target),
            request: message,
        };
        let (address, transport) = (self.target.address, &*self.network.transport);
        let id = RequestId::random();
        let response = request(transport, address, Service::Raft, id, timeout, &envelope, payload).await;
        if matches!(response, Err(TransportError::Refused { error: ServiceError::Forbidden { .. }, .. })) {
            self.network.refused.notify_one();
        }
        response.map(|(reply, _)| reply)
    }

    /// Goes where the member is now: openraft keeps its links when an address changes.
    pub(super) fn follow_target(&mut self) {
        let Some(published) = self.network.published.get() else { return };
        if let Some(member) = published.borrow_watched().membership_config.membership().get_node(&self.target.node.0) {
            self.target.address = member.0.address;
        }
    }

    /// For errors: whom this link reaches.
    pub(super) fn target(&self) -> &MetadataMember {
        &self.target
    }

    /// Sends one request; a failure in openraft's form.
    pub(super) async fn ask(
        &self,
        message: RaftRequest,
        payload: Vec<Bytes>,
        timeout: Duration,
    ) -> Result<RaftReply, Failure> {
        self.send(message, payload, timeout).await.map_err(|error| rpc_error(&error))
    }

    /// Remembers the target before what it said counts.
    pub(super) async fn meet(&self) -> Result<(), Failure> {
        let met = self.network.acquaintances.meet(MemberIncarnation::of(&self.target)).await;
        met.map_err(|error| NetworkError::new(&error).into())
    }

    /// The error for an answer that belongs to another request.
    pub(super) fn unexpected<T>(&self, reply: &RaftReply) -> Result<T, Failure> {
        let name = &self.target.name;
        Err(NetworkError::from_string(format!("{name} gave an answer to another request: {reply:?}")).into())
    }
}

pub(super) type Failure = RPCError<TypeConfig>;

/// `Unreachable` makes openraft wait before it tries again.
pub(super) fn rpc_error(error: &TransportError) -> Failure {
    match error {
        TransportError::Unreachable { .. }
        | TransportError::Identity { .. }
        | TransportError::TooOld { .. }
        | TransportError::Refused {
            error: ServiceError::Forbidden { .. } | ServiceError::Unavailable { .. }, ..
        } => Unreachable::new(error).into(),
        TransportError::NoAnswer { .. } | TransportError::Invalid { .. } | TransportError::Refused { .. } => {
            NetworkError::new(error).into()
        }
    }
}

/// openraft's form of an answer.
pub(super) fn restored<T: Recorded>(record: T::Record) -> Result<T, Failure> {
    T::restore(record).map_err(|error| NetworkError::new(&error).into())
}
