//! The way from a mount to the metadata server. Messages overtake each other, wait and are lost as the test says,
//! and what must hold for every one of them is checked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_net::transport::fake::{self, FakeTransport, Outcome};
use cairn_net::transport::{Call, TransportError};
use cairn_proto::codec;
use cairn_proto::extent::{ExtentContent, NewExtent};
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::INLINE_MAX_BYTES;
use cairn_proto::protocol::metadata::{
    MetadataReply, MetadataRequest, Mutation, MutationResult, Query, QueryResult, SessionEvent,
};
use cairn_proto::protocol::write_reserve::ReserveShare;
use cairn_proto::protocol::{FsError, ServiceError};
use parking_lot::Mutex;

use super::MemoryCluster;

/// Space that programs are shown.
const DISK_BYTES: u64 = 1 << 40;

/// What has passed, and who is cut off.
#[derive(Default)]
pub(super) struct Traffic {
    silent: Mutex<BTreeSet<SessionId>>,
    /// Files whose exclusive leases are recalled, by session and ticket.
    exclusive_recalls: Mutex<BTreeMap<(SessionId, u64), InodeId>>,
    pub(super) requests: AtomicU64,
    /// The polls that still wait, or that have ended without an event.
    pub(super) empty_polls: AtomicU64,
    pub(super) queries: AtomicU64,
    pub(super) recalls: AtomicU64,
    pub(super) extents: AtomicU64,
    pub(super) opens: AtomicU64,
    pub(super) lock_changes: AtomicU64,
}

impl Traffic {
    pub(super) fn cut_off(&self, session: SessionId, silent: bool) {
        let mut all = self.silent.lock();
        if silent {
            all.insert(session);
        } else {
            all.remove(&session);
        }
    }

    fn loses(&self, session: Option<SessionId>) -> bool {
        session.is_some_and(|session| self.silent.lock().contains(&session))
    }
}

/// The network of one mount.
pub(super) struct Network {
    pub(super) cluster: Arc<MemoryCluster>,
    /// The name in the certificate of the mount.
    pub(super) certificate: &'static str,
    /// Whether the client has died, so that none of its messages arrives any more.
    pub(super) is_dead: AtomicBool,
}

impl Network {
    pub(super) fn new(cluster: &Arc<MemoryCluster>, certificate: &'static str) -> Arc<Self> {
        Arc::new(Self { cluster: cluster.clone(), certificate, is_dead: AtomicBool::new(false) })
    }

    pub(super) fn transport(self: &Arc<Self>) -> Arc<FakeTransport> {
        let network = self.clone();
        FakeTransport::unrecorded(move |address, call| network.clone().call(address, call))
    }

    async fn call(self: Arc<Self>, address: SocketAddr, call: Call) -> Outcome {
        let message: MetadataRequest = fake::message(&call);
        let (cluster, certificate) = (self.cluster.clone(), self.certificate);
        let session = message.session();
        cluster.delay().await;
        if cluster.traffic.loses(session) || self.is_dead.load(Ordering::SeqCst) {
            tokio::time::sleep(call.timeout).await;
            return Err(fake::no_answer(address));
        }
        let retains = matches!(message, MetadataRequest::Mutate { mutation: Mutation::RetainFile { .. }, .. });
        if retains && cluster.refuses_retention.load(Ordering::SeqCst) {
            let error = ServiceError::Forbidden { reason: "the grant is read-only".into() };
            return Err(TransportError::Refused { address, error });
        }
        // A server finishes a request even if the client has stopped waiting.
        let served = cairn_runtime::task::spawn(async move {
            let reply = cluster.serve(certificate, address, &call, message).await;
            cluster.delay().await;
            reply
        });
        fake::outcome(address, Ok(served.await.expect("the test cluster")?))
    }
}

impl MemoryCluster {
    async fn delay(&self) {
        let latency = self.latency_ms.load(Ordering::SeqCst);
        if latency > 0 {
            tokio::time::sleep(Duration::from_millis(latency.into())).await;
        }
        let most = self.jitter_ms.load(Ordering::SeqCst);
        if most > 0 {
            tokio::time::sleep(super::random_delay(most)).await;
        }
    }

    /// Has the server answer one message, early or late.
    async fn serve(
        &self,
        certificate: &str,
        address: SocketAddr,
        call: &Call,
        message: MetadataRequest,
    ) -> Result<MetadataReply, TransportError> {
        self.check(&message);
        if !matches!(message, MetadataRequest::KeepAlive { .. }) {
            self.traffic.requests.fetch_add(1, Ordering::SeqCst);
        }
        match &message {
            MetadataRequest::Mutate {
                mutation: Mutation::CommitStored { .. } | Mutation::CommitMerged { .. } | Mutation::Flush { .. },
                ..
            } => {
                drop(self.commits.lock().await);
            }
            MetadataRequest::Mutate { mutation: Mutation::Batch { operations }, .. } => {
                drop(self.batches.lock().await);
                if operations.iter().any(|operation| matches!(operation.mutation, Mutation::Flush { .. })) {
                    drop(self.commits.lock().await);
                }
            }
            MetadataRequest::Mutate { mutation: Mutation::Unlink { .. }, .. } => {
                drop(self.removals_to_come.lock().await);
            }
            MetadataRequest::Mutate { mutation: Mutation::GiveUpExclusive { .. }, .. } => {
                drop(self.giving_up.lock().await);
            }
            MetadataRequest::PollEvents { .. } => drop(self.traffic.empty_polls.fetch_add(1, Ordering::SeqCst)),
            MetadataRequest::Query { .. } => drop(self.traffic.queries.fetch_add(1, Ordering::SeqCst)),
            _ => {}
        }
        let has_leases = !self.no_leases.load(Ordering::SeqCst);
        let header = codec::encode(&sent(message.clone(), has_leases, self.listed_at_once.load(Ordering::SeqCst)))
            .expect("a message")
            .into();
        let incoming = fake::incoming(Call { header, ..call.clone() }, None);
        let answer = self.server.handle(certificate, incoming).await;
        // There is no answer while the server restarts.
        let answer = answer.ok_or_else(|| fake::unreachable(address))?;
        let answer = answer.map_err(|error| TransportError::Refused { address, error })?;
        let mut reply: MetadataReply = codec::decode(&answer.header).expect("an answer");
        self.note(&message, &reply);
        self.change(&message, &mut reply, has_leases);
        match &message {
            MetadataRequest::Mutate { mutation: Mutation::Unlink { .. }, .. }
                if matches!(reply, MetadataReply::Mutated { .. }) =>
            {
                drop(self.removals.lock().await);
            }
            MetadataRequest::Query { .. } => drop(self.answers.lock().await),
            _ => {}
        }
        Ok(reply)
    }

    /// What a mount must keep to.
    fn check(&self, message: &MetadataRequest) {
        match message {
            MetadataRequest::Mutate {
                mutation:
                    Mutation::CommitStored { extents, .. }
                    | Mutation::CommitMerged { extents, .. }
                    | Mutation::Flush { extents, .. },
                ..
            } => self.check_extents(extents),
            MetadataRequest::Mutate { mutation: Mutation::Batch { operations }, .. } => {
                for operation in operations {
                    if let Mutation::Flush { extents, .. } = &operation.mutation {
                        self.check_extents(extents);
                    }
                }
            }
            MetadataRequest::RecallsDone { session, recalls } => {
                recalls.iter().for_each(|(ticket, _)| self.check_recall(*session, *ticket));
            }
            _ => {}
        }
    }

    fn check_recall(&self, session: SessionId, ticket: u64) {
        let recalled = self.traffic.exclusive_recalls.lock().remove(&(session, ticket));
        let held = recalled.is_some_and(|inode| self.exclusive_holder(inode) == Some(session));
        assert!(!held, "an exclusive recall was answered, and the lease is not given up");
    }

    fn check_extents(&self, extents: &[NewExtent]) {
        let mut last = 0;
        for new in extents {
            assert!(new.extent.offset >= last, "extents of a commit ascend");
            last = new.extent.end();
            match &new.extent.content {
                ExtentContent::Block(reference) => {
                    let is_durable = self.blocks.lock().contains_key(&reference.block);
                    assert!(is_durable, "a commit names a block that is not durable");
                }
                ExtentContent::Inline(bytes) => {
                    assert!(bytes.len() <= INLINE_MAX_BYTES && bytes.len() as u64 == new.extent.length);
                }
                ExtentContent::Unwritten => {}
            }
        }
    }

    fn note(&self, message: &MetadataRequest, reply: &MetadataReply) {
        match (message, reply) {
            (MetadataRequest::Mutate { mutation, .. }, MetadataReply::Mutated { .. }) => match mutation {
                Mutation::Open { .. } => drop(self.traffic.opens.fetch_add(1, Ordering::SeqCst)),
                Mutation::SetLock { .. } | Mutation::Unlock { .. } | Mutation::RetainLocks { .. } => {
                    self.traffic.lock_changes.fetch_add(1, Ordering::SeqCst);
                }
                _ => {}
            },
            (_, MetadataReply::Answered { answer: Ok(QueryResult::Extents { extents, .. }), .. }) => {
                self.traffic.extents.fetch_add(extents.len() as u64, Ordering::SeqCst);
            }
            (MetadataRequest::PollEvents { session, .. }, MetadataReply::Events(events)) => {
                self.traffic.empty_polls.fetch_sub(u64::from(!events.is_empty()), Ordering::SeqCst);
                let recalls = events.iter().filter(|event| matches!(event, SessionEvent::Recall(_)));
                self.traffic.recalls.fetch_add(recalls.count() as u64, Ordering::SeqCst);
                for event in events {
                    if let SessionEvent::Recall(recall) = event
                        && recall.exclusive
                    {
                        self.traffic.exclusive_recalls.lock().insert((*session, recall.ticket), recall.inode);
                    }
                }
            }
            _ => {}
        }
    }

    /// Takes out of an answer what the test keeps from mounts.
    fn change(&self, message: &MetadataRequest, reply: &mut MetadataReply, has_leases: bool) {
        let page = self.extents_at_once.load(Ordering::SeqCst) as usize;
        match reply {
            MetadataReply::KeptAlive { reserve, .. } => {
                let MetadataRequest::KeepAlive { reserve: report, .. } = message else { return };
                let full = self.disks_are_full.load(Ordering::SeqCst);
                let most = if full { 0 } else { self.granted.load(Ordering::SeqCst) };
                *reserve = Some(ReserveShare { granted: report.wanted.min(most), full });
            }
            MetadataReply::Answered { answer: Ok(QueryResult::Extents { extents, complete_to, .. }), .. }
                if extents.len() > page =>
            {
                extents.truncate(page);
                *complete_to = extents[page - 1].end();
            }
            // No chunk server reports a disk.
            MetadataReply::Answered { answer: Ok(QueryResult::Statfs(statfs)), .. } => {
                (statfs.total_bytes, statfs.free_bytes) =
                    (DISK_BYTES, DISK_BYTES - self.used_disk_bytes.load(Ordering::SeqCst));
            }
            MetadataReply::Reclaimed { held, .. } if !has_leases => held.clear(),
            MetadataReply::Mutated { result, effects } if !has_leases => {
                effects.held.clear();
                if let MetadataRequest::Mutate {
                    mutation: Mutation::AcquireExclusive { inode } | Mutation::AcquireToRewrite { inode },
                    ..
                } = message
                {
                    let opened = |attributes| MutationResult::Opened { attributes, exclusive: false, extents: None };
                    *result = self.find(*inode).map(opened).ok_or(FsError::Stale);
                }
            }
            _ => {}
        }
    }
}

/// The message as it reaches the server: for a small page, and without a wish for leases if there are none.
fn sent(mut message: MetadataRequest, has_leases: bool, listed_at_once: u32) -> MetadataRequest {
    match &mut message {
        MetadataRequest::Query { query, lease, .. } => {
            *lease &= has_leases;
            if let Query::ReadDirectory { limit, .. } = query {
                *limit = (*limit).min(listed_at_once);
            }
        }
        MetadataRequest::Mutate { mutation, .. } if !has_leases => match mutation {
            Mutation::Create { exclusive_lease, .. }
            | Mutation::CreateUnnamed { exclusive_lease, .. }
            | Mutation::Open { exclusive_lease, .. } => *exclusive_lease = false,
            // It changes nothing and has an answer, as a refusal.
            Mutation::AcquireExclusive { .. } | Mutation::AcquireToRewrite { .. } => {
                *mutation = Mutation::GiveUpExclusive { inodes: Vec::new() }
            }
            _ => {}
        },
        _ => {}
    }
    message
}
