//! Planted bugs of the leader. A decorator around a metadata server's service breaks the rules, using only messages
//! that the service accepts from any client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use cairn_meta::namespace::command::{Action, Outcome};
use cairn_meta::namespace::{self, access, cluster, plan};
use cairn_meta::raft::MetadataGroup;
use cairn_meta::service::in_memory;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::codec;
use cairn_proto::ids::{CommitSequence, InodeId, LeaseGeneration, SessionId};
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::protocol::metadata::{
    ChangeEffects, LeaseGrant, MetadataReply, MetadataRequest, Mutation, Query, QueryResult, Stamp,
};
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::protocol::{FsError, Role, Service, ServiceError};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::commits::has_commits;
use crate::layout::CLUSTER;
use crate::planted::Planted;

/// With `NoWaitAfterFailover`, the extra delay before a client learns of a new leader.
const HEARS_LATE: Duration = Duration::from_millis(400);
/// With `ExpiryBeforeTimeout`, the silence after which leases expire.
const SHORT_SILENCE: Duration = Duration::from_millis(1500);
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the leader's read lease lasts on a slow server, which counts time at a tenth of the normal speed.
const LEASE: Duration = Duration::from_millis(2_500);
/// How many times a request is sent to a new leader until it is ready. `PAUSE` separates the attempts.
const ATTEMPTS: u32 = 200;
const PAUSE: Duration = Duration::from_millis(2);

/// A service with a bug.
pub(crate) struct PlantedService {
    service: Arc<dyn RequestHandler>,
    group: Arc<MetadataGroup>,
    planted: Planted,
    returns: AtomicU64,
    pinned: Mutex<Pinned>,
    /// When this server stopped leading.
    led_until: Mutex<Option<Instant>>,
    /// When the last request of each session arrived.
    heard: Mutex<BTreeMap<SessionId, Instant>>,
}

/// The inodes that in-flight mutations have pinned, and the sessions that were granted leases on them.
#[derive(Default)]
struct Pinned {
    changes: BTreeMap<InodeId, u32>,
    owed: BTreeSet<(SessionId, InodeId)>,
    generations: BTreeMap<SessionId, LeaseGeneration>,
}

impl PlantedService {
    pub(crate) fn start(service: Arc<dyn RequestHandler>, group: Arc<MetadataGroup>, planted: Planted) -> Arc<Self> {
        // This is higher than any number that clients use.
        let returns = AtomicU64::new(1 << 40);
        let (pinned, led_until) = (Mutex::default(), Mutex::default());
        let planted = Arc::new(Self { service, group, planted, returns, pinned, led_until, heard: Mutex::default() });
        if planted.planted == Planted::HandoverKeepsLease {
            cairn_runtime::task::spawn(planted.clone().note_ends());
        }
        if planted.planted == Planted::NoWaitAfterFailover {
            cairn_runtime::task::spawn(planted.clone().check_everybody_in());
        }
        planted
    }

    /// Records when this server stops leading.
    async fn note_ends(self: Arc<Self>) {
        let mut leadership = self.group.leadership();
        while leadership.wait_for(Option::is_some).await.is_ok() && leadership.wait_for(Option::is_none).await.is_ok() {
            *self.led_until.lock() = Some(Instant::now());
        }
    }

    /// Answers a read from the local state, without checking whether another server has become the leader.
    fn read_under_old_lease(&self, request: &MetadataRequest) -> Option<Answer> {
        let MetadataRequest::Query { query, .. } = request else { return None };
        let led_until = (*self.led_until.lock())?;
        if led_until.elapsed() > LEASE {
            return None;
        }
        let view = self.group.view();
        let answer = namespace::answer(&*view, query).ok()?;
        let sequence = CommitSequence(self.group.status().applied_index);
        let header = codec::encode(&MetadataReply::Answered { answer, sequence, grant: None }).ok()?;
        Some(Answer { header: header.into(), payload: Vec::new() })
    }

    /// Sends a message to the service as if it came from a client.
    async fn tell(&self, message: &MetadataRequest) -> Result<MetadataReply, ServiceError> {
        // A session belongs to the certificate that opened it.
        let owner = message.session().and_then(|session| access::session_owner(&*self.group.view(), session).ok()?);
        let name = owner.unwrap_or_else(|| "planted".to_owned());
        let peer = Arc::new(PeerIdentity { cluster: CLUSTER, role: Role::Mount, name });
        let answer = self.service.handle(peer, in_memory::incoming(Service::Metadata, TIMEOUT, message)).await?;
        codec::decode(&answer.header).map_err(|error| ServiceError::Internal { reason: error.to_string() })
    }

    /// Whenever this server becomes the leader, reports on behalf of every session that it has dropped its leases.
    async fn check_everybody_in(self: Arc<Self>) {
        let mut leadership = self.group.leadership();
        while leadership.changed().await.is_ok() {
            if leadership.borrow_and_update().is_none() {
                continue;
            }
            for record in cluster::sessions(&*self.group.view()).unwrap_or_default() {
                let mut leases = LeaseGeneration(0);
                for _ in 0..ATTEMPTS {
                    let (session, epoch) = (record.session, record.epoch);
                    let reserve = ReserveReport::default();
                    match self.tell(&MetadataRequest::KeepAlive { session, epoch, leases, reserve }).await {
                        Ok(MetadataReply::KeptAlive { leases: current, .. }) if current == leases => break,
                        Ok(MetadataReply::KeptAlive { leases: current, .. }) => leases = current,
                        Err(ServiceError::NotLeader { .. }) => tokio::time::sleep(PAUSE).await,
                        _ => break,
                    }
                }
            }
        }
    }

    /// Records a request of a session, and lets the leases of the sessions expire that have been silent for a short
    /// time.
    async fn expire_early(&self, incoming: &Incoming, sender: SessionId) {
        let silent: Vec<_> = {
            let mut heard = self.heard.lock();
            heard.insert(sender, Instant::now());
            heard.extract_if(.., |_, at| at.elapsed() > SHORT_SILENCE).collect()
        };
        for (session, _) in silent {
            drop(self.group.propose(incoming.request, Action::ExpireLocks { session }).await);
        }
    }

    /// Applies a commit that was rejected because its session has ended.
    async fn commit_all_the_same(&self, incoming: &Incoming, request: &MetadataRequest) -> Option<Answer> {
        let MetadataRequest::Mutate { stamp, mutation, .. } = request else { return None };
        match has_commits(mutation) {
            true => self.carry_out_unasked(incoming, *stamp, mutation).await,
            false => None,
        }
    }

    /// Removes a directory without recalling its leases.
    async fn remove_at_once(&self, incoming: &Incoming, request: &MetadataRequest) -> Option<Answer> {
        match request {
            MetadataRequest::Mutate { stamp, mutation: mutation @ Mutation::RemoveDirectory { .. }, .. } => {
                self.carry_out_unasked(incoming, *stamp, mutation).await
            }
            _ => None,
        }
    }

    /// Applies a mutation without recalling the leases on the inodes that it affects.
    async fn carry_out_unasked(&self, incoming: &Incoming, stamp: Stamp, mutation: &Mutation) -> Option<Answer> {
        let touches = plan::plan(&*self.group.view(), mutation).ok()?;
        let pinned = touches.iter().map(|touch| touch.inode).collect();
        let mutation = mutation.clone();
        let action = Action::Mutate { stamp, mutation, pinned, keep_open: None, taken_for: Vec::new() };
        let Ok(Outcome::Mutated { result, .. }) = self.group.propose(incoming.request, action).await else {
            return None;
        };
        let header = codec::encode(&MetadataReply::Mutated { result, effects: ChangeEffects::default() }).ok()?;
        Some(Answer { header: header.into(), payload: Vec::new() })
    }

    /// Drops the sender's leases on the changed inodes for which the response grants no new lease.
    async fn end_silently(&self, session: SessionId, answer: &Answer) {
        let Ok(MetadataReply::Mutated { effects, .. }) = codec::decode(&answer.header) else { return };
        let told = |inode| effects.held.iter().any(|attributes| attributes.inode == inode);
        let inodes: Vec<_> = effects.changed.iter().copied().filter(|inode| !told(*inode)).collect();
        if inodes.is_empty() {
            return;
        }
        let number = self.returns.fetch_add(1, Ordering::Relaxed);
        let generation = effects.generation;
        drop(self.tell(&MetadataRequest::ReturnLeases { session, generation, number, inodes }).await);
    }
}

impl PlantedService {
    /// Grants leases on pinned inodes, and registers them with the service after the inodes are unpinned.
    async fn grant_pinned(
        &self,
        peer: Arc<PeerIdentity>,
        incoming: Incoming,
        request: Option<MetadataRequest>,
    ) -> Result<Answer, ServiceError> {
        let pins: Vec<InodeId> = match &request {
            Some(MetadataRequest::Mutate { mutation, .. }) => {
                let touches = plan::plan(&*self.group.view(), mutation).unwrap_or_default();
                touches.iter().filter(|touch| touch.change || touch.take).map(|touch| touch.inode).collect()
            }
            _ => Vec::new(),
        };
        self.pin(&pins);
        let answer = self.service.handle(peer, incoming).await;
        for (session, inode) in self.unpin(&pins) {
            drop(self.tell(&MetadataRequest::Reclaim { session, inodes: vec![inode] }).await);
        }
        let answer = answer?;
        let Ok(reply) = codec::decode::<MetadataReply>(&answer.header) else { return Ok(answer) };
        let reply = match (request, reply) {
            (Some(MetadataRequest::KeepAlive { session, .. }), reply) => {
                if let MetadataReply::KeptAlive { leases, .. } = &reply {
                    self.pinned.lock().generations.insert(session, *leases);
                }
                return Ok(answer);
            }
            (
                Some(MetadataRequest::Query { session, query, lease: true }),
                MetadataReply::Answered { answer, sequence, grant },
            ) => {
                let grant = self.grant(session, told(&query, &answer), grant);
                MetadataReply::Answered { answer, sequence, grant }
            }
            _ => return Ok(answer),
        };
        Ok(Answer { header: codec::encode(&reply).unwrap_or_default().into(), payload: answer.payload })
    }

    fn pin(&self, inodes: &[InodeId]) {
        let mut pinned = self.pinned.lock();
        inodes.iter().for_each(|inode| *pinned.changes.entry(*inode).or_default() += 1);
    }

    /// Unpins inodes, and returns the leases that must now be registered with the service.
    fn unpin(&self, inodes: &[InodeId]) -> Vec<(SessionId, InodeId)> {
        let mut pinned = self.pinned.lock();
        for inode in inodes {
            if let Some(count) = pinned.changes.get_mut(inode) {
                *count -= 1;
            }
        }
        pinned.changes.retain(|_, count| *count > 0);
        let due: Vec<_> = match inodes.is_empty() {
            true => Vec::new(),
            false => pinned.owed.iter().filter(|(_, inode)| !pinned.changes.contains_key(inode)).copied().collect(),
        };
        pinned.owed.retain(|owed| !due.contains(owed));
        due
    }

    fn grant(&self, session: SessionId, told: BTreeSet<InodeId>, grant: Option<LeaseGrant>) -> Option<LeaseGrant> {
        let mut pinned = self.pinned.lock();
        let refused = grant.as_ref().map_or_else(|| told.into_iter().collect(), |grant| grant.refused.clone());
        let (more, refused): (Vec<InodeId>, Vec<InodeId>) =
            refused.into_iter().partition(|inode| pinned.changes.contains_key(inode));
        let generation = grant.as_ref().map(|grant| grant.generation).or(pinned.generations.get(&session).copied());
        if more.is_empty() {
            return grant;
        }
        pinned.owed.extend(more.into_iter().map(|inode| (session, inode)));
        Some(LeaseGrant { generation: generation?, refused })
    }
}

/// Returns the inodes that a response describes.
fn told(query: &Query, answer: &Result<QueryResult, FsError>) -> BTreeSet<InodeId> {
    let mut told = BTreeSet::new();
    match query {
        Query::Lookup { parent, .. } | Query::Neighbors { parent, .. } => told.insert(*parent),
        Query::Attributes { inode }
        | Query::Extents { inode, .. }
        | Query::SomeExtents { inode, .. }
        | Query::ReadDirectory { inode, .. } => told.insert(*inode),
        _ => return told,
    };
    if let Ok(QueryResult::Attributes(attributes)) = answer {
        told.insert(attributes.inode);
    }
    told
}

#[async_trait]
impl RequestHandler for PlantedService {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let request = match incoming.service {
            Service::Metadata => incoming.message::<MetadataRequest>().ok(),
            _ => None,
        };
        if self.planted == Planted::EmptyDiskBelieved
            && incoming.service == Service::ChunkControl
            && let Ok(ChunkControlRequest::OpenDisks { node, address, .. }) = incoming.message::<ChunkControlRequest>()
        {
            let message = ChunkControlRequest::OpenDisks { node, address, disks: Vec::new() };
            return self.service.handle(peer, in_memory::incoming(Service::ChunkControl, TIMEOUT, &message)).await;
        }
        if self.planted == Planted::ExpiryBeforeTimeout
            && let Some(sender) = request.as_ref().and_then(MetadataRequest::session)
        {
            self.expire_early(&incoming, sender).await;
        }
        if self.planted == Planted::GrantBetweenCheckAndApply {
            return self.grant_pinned(peer, incoming, request).await;
        }
        if self.planted == Planted::HandoverKeepsLease
            && let Some(stale) = request.as_ref().and_then(|request| self.read_under_old_lease(request))
        {
            return Ok(stale);
        }
        if self.planted == Planted::RemovedUnderHolder
            && let Some(request) = &request
            && let Some(removed) = self.remove_at_once(&incoming, request).await
        {
            return Ok(removed);
        }
        if self.planted == Planted::TurnWithoutRecalls
            && let Some(MetadataRequest::Mutate { stamp, mutation, .. }) = &request
            && matches!(
                mutation,
                Mutation::AcquireExclusive { .. }
                    | Mutation::AcquireToRewrite { .. }
                    | Mutation::CommitStored { .. }
                    | Mutation::Flush { .. }
            )
            && let Some(done) = self.carry_out_unasked(&incoming, *stamp, mutation).await
        {
            return Ok(done);
        }
        let answer = self.service.handle(peer, incoming.clone()).await;
        match (self.planted, &request, &answer) {
            (Planted::NoWaitAfterFailover, Some(MetadataRequest::KeepAlive { leases, .. }), Ok(given)) => {
                // The wait after a failover protects clients that learn of the new leader late.
                let reply = codec::decode::<MetadataReply>(&given.header);
                if matches!(reply, Ok(MetadataReply::KeptAlive { leases: current, .. }) if current != *leases) {
                    tokio::time::sleep(HEARS_LATE).await;
                }
                answer
            }
            (Planted::FlushAfterSessionEnd, Some(request), Err(ServiceError::SessionEnded { .. })) => {
                match self.commit_all_the_same(&incoming, request).await {
                    Some(done) => Ok(done),
                    None => answer,
                }
            }
            (Planted::LeaseEndsSilently, Some(MetadataRequest::Mutate { stamp, .. }), Ok(given)) => {
                self.end_silently(stamp.session, given).await;
                answer
            }
            _ => answer,
        }
    }
}
