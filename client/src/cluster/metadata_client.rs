//! A session with the metadata group. The client finds the leader and follows leader changes. Every call except
//! `submit` has a timeout. A mutation takes effect exactly once, even if the client has to send it to several servers.
//! The client caches only the partition table, and does not order concurrent calls.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::acknowledgments::Acknowledgments;
use super::channel::Channel;
use super::chunk_client::TableSource;
use super::error::ClientError;
use super::idleness::{IdleCaches, Stage};
use super::lease_clock::LeaseClock;
use super::load_meter::LoadMeter;
use super::metadata_settings::MetadataClientSettings;
use super::sender_memory::SenderMemory;
use super::session::{Answer, Changed, ClientEvent, Session};
use super::session_tasks;
use super::slot_pool::SlotPool;
use super::space_reservation::SpaceReservation;
use super::succession;
use crate::handover::{Record, Remains, SavedSession, SentMutation, SessionKey};
use cairn_net::transport::Transport;
use cairn_proto::block::BlockId;
use cairn_proto::clock::Clock;
use cairn_proto::ids::{
    CommitSequence, DiskId, InodeId, LeaseGeneration, PoolId, RequestId, SessionId, SlotId, SnapshotId, TableEpoch,
};
use cairn_proto::name::Name;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::access::KnownGrant;
use cairn_proto::protocol::locks::{LockRequest, LockWait};
use cairn_proto::protocol::metadata::{Attributes, MetadataReply, MetadataRequest, Mutation, Query, QueryResult};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_proto::protocol::trash::TrashRequest;
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::typed;
use cairn_runtime::boxed;

/// Shared leases on open files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reclaimed {
    /// The attributes of the files that are now leased.
    pub held: Vec<Attributes>,
    /// The commit sequence number of the state that the attributes reflect.
    pub sequence: CommitSequence,
    /// The lease epoch of the leases.
    pub generation: LeaseGeneration,
}

/// Fetches the cluster's time. This must happen before an application can make a change that needs a timestamp.
async fn learn_time(session: &Session) -> Result<(), ClientError> {
    let sent = session.leases.now();
    let (leases, reserve) = (LeaseGeneration::default(), ReserveReport::default());
    let message = typed!(MetadataRequest::KeepAlive { session: session.id, epoch: session.epoch, leases, reserve });
    let (time, ..) = session.ask("get the cluster time", message).await?;
    session.leases.set_cluster_time(time, sent);
    Ok(())
}

/// An open session. Cloning it is cheap. The session's background tasks end when [`MetadataClient::close`] is called or
/// when the last clone is dropped.
#[derive(Clone)]
pub struct MetadataClient {
    session: Arc<Session>,
    acknowledgments: Arc<Acknowledgments>,
    _tasks: Arc<session_tasks::SessionTasks>,
    is_resumed: bool,
    /// The time at which the shared leases run out, if the client has abandoned the session.
    abandoned_leases_end: Arc<OnceLock<Instant>>,
}

impl MetadataClient {
    /// Stands for what `.cairn-trash` shows. No snapshot has this ID.
    pub const TRASH: SnapshotId = SnapshotId(u64::MAX);

    /// Opens a session. Requests from the cluster to the client are delivered to `events`.
    pub async fn open(
        transport: Arc<dyn Transport>,
        settings: MetadataClientSettings,
        clock: Arc<dyn Clock>,
        events: mpsc::UnboundedSender<ClientEvent>,
    ) -> Result<Self, ClientError> {
        let message = typed!(MetadataRequest::OpenSession { client: settings.client.clone() });
        let channel = Channel::to_known_servers(transport, settings)?;
        let (session, epoch, slots, servers) = channel.ask("open a session", message).await?;
        channel.route().learn(&servers);
        Self::start(Session::new(channel, (session, epoch), SlotPool::new(slots.max(1)), clock), events).await
    }

    /// Resumes the session of a predecessor that has died or has lost it. If the cluster does not allow that, this
    /// works like [`Self::open`]. Either way, the caller still has to choose the root.
    pub async fn reconnect(
        transport: Arc<dyn Transport>,
        settings: MetadataClientSettings,
        clock: Arc<dyn Clock>,
        events: mpsc::UnboundedSender<ClientEvent>,
        former: &Remains,
    ) -> Result<Self, ClientError> {
        let channel = Channel::to_known_servers(transport.clone(), settings.clone())?;
        let Some(resumed) = succession::resume_session(&channel, former).await? else {
            return Self::open(transport, settings, clock, events).await;
        };
        channel.route().learn(&resumed.servers);
        let slots = (0..).map(SlotId).zip(&resumed.sequences).map(|(slot, last)| (slot, last + 1));
        let session = Session::new(channel, (former.session.id, resumed.epoch), SlotPool::of(slots.collect()), clock);
        Ok(Self { is_resumed: true, ..Self::start(session, events).await? })
    }

    /// Continues the session of a record. The process that wrote the record must never use the session again.
    pub async fn resume(
        transport: Arc<dyn Transport>,
        settings: MetadataClientSettings,
        clock: Arc<dyn Clock>,
        events: mpsc::UnboundedSender<ClientEvent>,
        record: &Record,
    ) -> Result<Self, ClientError> {
        let saved = &record.session;
        let channel = Channel::to_known_servers(transport, settings)?;
        channel.choose_root(saved.key.root);
        // The first of the known servers may be down, and applications are waiting.
        let first = channel.route().current();
        if first != saved.leader {
            channel.route().not_leader(first, Some(saved.leader));
        }
        let session = Session::new(channel, (saved.key.id, saved.key.epoch), SlotPool::of(saved.slots.clone()), clock);
        session.returns.store(saved.lease_returns, Ordering::Relaxed);
        session.reservation.continue_after(saved.reserve_reports);
        session.leases.adopt(saved.generation);
        if saved.is_checked_in {
            session.leases.check_in(saved.generation);
        }
        Self::start(session, events).await
    }

    async fn start(session: Session, events: mpsc::UnboundedSender<ClientEvent>) -> Result<Self, ClientError> {
        let session = Arc::new(session);
        tokio::try_join!(session.fetch_table(TableEpoch(0)), learn_time(&session))?;
        let tasks = Arc::new(session_tasks::SessionTasks::start(&session, events));
        let acknowledgments = Arc::new(Acknowledgments::new());
        Ok(Self { session, acknowledgments, _tasks: tasks, is_resumed: false, abandoned_leases_end: Arc::default() })
    }

    /// Allows the session to become idle when `caches` do not need its leases.
    pub(crate) fn rest_with(&self, caches: Weak<dyn IdleCaches>) {
        self.session.idleness.caches.get_or_init(|| caches);
    }

    /// Records a use of the session. If the session is idle, waits up to `timeout` until it has woken up.
    /// Returns whether it is awake.
    pub(crate) async fn wake_up(&self, timeout: Duration) -> bool {
        let idleness = &self.session.idleness;
        idleness.mark_used();
        idleness.is_awake()
            || self.session.closed.load(Ordering::Acquire)
            || tokio::time::timeout(timeout, idleness.until(|stage| stage == Stage::Awake)).await.is_ok()
    }

    /// Returns whether the cluster refuses this client's requests.
    pub(crate) fn is_refused(&self) -> bool {
        self.session.is_refused.load(Ordering::Relaxed) && !*self.session.ended.borrow()
    }

    /// Returns whether the session is idle, or has not finished waking up.
    pub fn is_idle(&self) -> bool {
        !self.session.idleness.is_awake()
    }

    /// Returns whether [`Self::reconnect`] has resumed the session of a predecessor.
    pub(crate) fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// Stops using the session as if the cluster had ended it, so that a new `Filesystem` resumes it. This is the
    /// remedy when the cluster has refused something that applications have already seen.
    pub(crate) fn abandon(&self) {
        self.abandoned_leases_end.get_or_init(|| Instant::now() + self.session.leases.read().shared_left());
        self.session.ended.send_replace(true);
        self._tasks.stop();
        self.session.leases.end();
        self.session.wakes.wake_all();
    }

    /// Returns the time at which the shared leases of an [abandoned](Self::abandon) session run out.
    pub(crate) fn abandoned_leases_end(&self) -> Option<Instant> {
        self.abandoned_leases_end.get().copied()
    }

    /// Returns what measures the calls of applications for `cairnctl top`.
    pub fn load(&self) -> &Arc<LoadMeter> {
        &self.session.load
    }

    /// Returns the ID of the session.
    pub fn session(&self) -> SessionId {
        self.session.id
    }

    /// Returns what identifies the session to another process.
    pub(crate) fn key(&self) -> SessionKey {
        SessionKey { id: self.session.id, epoch: self.session.epoch, root: self.session.channel.root() }
    }

    /// Returns the recorded mutations that may have no response. The list is complete once the session has ended.
    pub(crate) fn sent_mutations(&self) -> Vec<SentMutation> {
        self.session.sent.lock().values().cloned().collect()
    }

    /// If no mutation is in flight, stops sending requests and returns the state of the session.
    pub(crate) fn freeze(&self) -> Option<SavedSession> {
        let session = &self.session;
        let slots = session.slots.freeze()?;
        // The counters are read afterwards, so that they include every request that can still reach the leader.
        session.frozen.send_replace(true);
        let generation = session.leases.read().generation;
        Some(SavedSession {
            key: self.key(),
            leader: session.channel.route().current(),
            slots,
            lease_returns: session.returns.load(Ordering::SeqCst),
            // The keep-alive task may be building a report, which it can still send in a search for the leader.
            reserve_reports: session.reservation.reports() + 1,
            generation,
            is_checked_in: session.leases.checked_in() == generation,
        })
    }

    /// Reverses one successful call of [`Self::freeze`].
    pub(crate) fn thaw(&self) {
        self.session.frozen.send_replace(false);
        self.session.slots.thaw();
    }

    /// Closes the session of a predecessor that has died.
    pub(crate) async fn close_predecessor(&self, key: SessionKey) -> Result<(), ClientError> {
        succession::close_session(&self.session.channel, key).await
    }

    /// Returns a receiver whose value becomes true when the cluster has ended the session.
    pub fn session_ended(&self) -> watch::Receiver<bool> {
        self.session.ended.subscribe()
    }

    /// Returns the clock that tracks how long the session's leases remain valid.
    pub fn leases(&self) -> &Arc<LeaseClock> {
        &self.session.leases
    }

    /// Returns the session's space reservation, which limits how much written data the client may acknowledge before
    /// the data is committed.
    pub fn space_reservation(&self) -> &Arc<SpaceReservation> {
        &self.session.reservation
    }

    /// Fetches the grant (access rule) that applies to the client's certificate.
    pub async fn grant(&self) -> Result<KnownGrant, ClientError> {
        let message = typed!(MetadataRequest::Grant { session: self.session.id });
        self.session.ask("fetch the grant", message).await
    }

    /// Returns the pool for new blocks of a file (see [`MetadataRequest::PoolOf`]). Returns the fallback pool if
    /// the leader does not respond quickly.
    pub async fn pool_of(&self, request: RequestId, inodes: Vec<InodeId>) -> PoolId {
        let message = typed!(MetadataRequest::PoolOf { session: self.session.id, inodes });
        let deadline = Instant::now() + self.session.channel.settings.attempt_timeout;
        let pool = self.session.ask_until("look up a file's pool", request, &message, deadline).await;
        pool.unwrap_or_else(|_| self.table().fallback_pool())
    }

    /// Makes inode 1 refer to the given directory in all later requests and responses. May be called only once, before
    /// anything is cached.
    pub fn choose_root(&self, folder: InodeId) {
        self.session.channel.choose_root(folder);
    }

    /// Sends an immediate keep-alive, which confirms that the client has switched to the lease epoch `generation`. The
    /// caller must already have dropped everything that it cached in earlier epochs and reclaimed the leases on its
    /// open files.
    pub fn check_in(&self, generation: LeaseGeneration) {
        self.session.leases.check_in(generation);
        self.session.renew_now.notify_one();
    }

    /// Performs a linearizable read. If `lease` is true, also requests shared leases on the inodes in the result.
    pub async fn query(&self, request: RequestId, query: Query, lease: bool) -> Result<Answer, ClientError> {
        self.session.read(request, query, lease).await
    }

    /// Lists the snapshots of a directory, or only the one with the given name. The client's root also has the
    /// snapshots of its ancestors.
    #[boxed]
    pub async fn snapshots(
        &self,
        request: RequestId,
        directory: InodeId,
        name: Option<Name>,
    ) -> Result<Vec<VisibleSnapshot>, ClientError> {
        let of_ancestors = directory == InodeId::ROOT;
        let message = typed!(MetadataRequest::Snapshots { session: self.session.id, directory, of_ancestors, name });
        self.request(request, "list snapshots", message).await
    }

    /// Performs a read in a snapshot, or in the trash for [`Self::TRASH`].
    pub async fn query_at(
        &self,
        request: RequestId,
        snapshot: SnapshotId,
        query: Query,
    ) -> Result<QueryResult, ClientError> {
        if snapshot == Self::TRASH {
            return Ok(self.browse(request, typed!(TrashRequest::Query(query))).await?.ok_or(FsError::Stale)?);
        }
        let message = typed!(MetadataRequest::QueryAt { session: self.session.id, snapshot, query });
        Ok(self.request(request, "read a snapshot", message).await??)
    }

    /// Reads what `.cairn-trash` shows. Returns `None` if browsing is off.
    pub(crate) async fn browse<T>(
        &self,
        request: RequestId,
        read: Typed<TrashRequest, T>,
    ) -> Result<Option<T>, ClientError> {
        let message = typed!(MetadataRequest::Trash { session: self.session.id, request: read.message });
        match Box::pin(self.request(request, "read the trash", message)).await {
            Ok(Err(FsError::NotSupported)) => Ok(None),
            reply => Ok(Some(read.expected.of(reply??)?)),
        }
    }

    /// Sends a request that involves no lease and no request slot, and that can safely be repeated. `what` describes
    /// the request in error messages, as a phrase that starts with a verb.
    pub async fn ask(
        &self,
        request: RequestId,
        what: &'static str,
        message: MetadataRequest,
    ) -> Result<MetadataReply, ClientError> {
        self.session.call(what, request, &message, self.session.channel.deadline()).await
    }

    /// Works like [`Self::ask`], and returns the contents of the response.
    pub async fn request<T>(
        &self,
        request: RequestId,
        what: &'static str,
        typed: Typed<MetadataRequest, T>,
    ) -> Result<T, ClientError> {
        Ok(typed.expected.of(self.ask(request, what, typed.message).await?)?)
    }

    /// Requests shared leases on open files.
    pub async fn reclaim(&self, request: RequestId, inodes: Vec<InodeId>) -> Result<Reclaimed, ClientError> {
        let message = typed!(MetadataRequest::Reclaim { session: self.session.id, inodes });
        let (held, sequence, generation) = self.request(request, "reclaim leases", message).await?;
        Ok(Reclaimed { held, sequence, generation })
    }

    /// Tells the leader that the client releases its shared leases on `inodes`. All these leases belong to the lease
    /// epoch `generation`. After an error, the leader may have processed the request, or may still process it later.
    pub async fn return_leases(
        &self,
        request: RequestId,
        generation: LeaseGeneration,
        inodes: Vec<InodeId>,
    ) -> Result<(), ClientError> {
        let number = self.session.returns.fetch_add(1, Ordering::Relaxed) + 1;
        let message = typed!(MetadataRequest::ReturnLeases { session: self.session.id, generation, number, inodes });
        self.request(request, "release leases", message).await
    }

    /// Performs a mutation without a timeout, so that its outcome is always known. The mutation is retried until a
    /// leader responds or the session ends. Dropping the returned future does not stop the retries. To apply mutations
    /// in order, the caller must await each mutation before submitting the next.
    pub fn submit(
        &self,
        request: RequestId,
        mutation: Mutation,
        memory: Arc<dyn SenderMemory>,
    ) -> BoxFuture<'static, Result<Changed, ClientError>> {
        let session = self.session.clone();
        let (answer_to, answer) = oneshot::channel();
        cairn_runtime::task::spawn(async move {
            let _ = answer_to.send(session.perform(request, &mutation, &*memory).await);
        });
        Box::pin(async move {
            answer.await.unwrap_or_else(|_| {
                Err(ClientError::Protocol { reason: "the task that sent a mutation ended without a result".into() })
            })
        })
    }

    /// Reports blocks that this client has put and will never commit.
    pub async fn discard(&self, blocks: Vec<BlockId>) -> Result<(), ClientError> {
        let message = typed!(MetadataRequest::Discard { session: self.session.id, blocks });
        self.session.ask("discard blocks", message).await
    }

    /// Acknowledges a recall. `open` is true if an application has the file open and the open is not registered with
    /// the cluster.
    pub async fn recall_done(&self, ticket: u64, open: bool) -> Result<(), ClientError> {
        self.acknowledgments.send(&self.session, ticket, open).await
    }

    /// Waits until no other lock conflicts with `lock`, but for at most `wait`. `ticket` identifies the caller's place
    /// in the leader's queue. To continue waiting, call this again with the same `ticket`.
    #[boxed]
    pub async fn await_lock(
        &self,
        request: RequestId,
        ticket: u64,
        lock: LockRequest,
        wait: Duration,
    ) -> Result<LockWait, ClientError> {
        let wait_ms = wait.as_millis() as u32;
        let message = typed!(MetadataRequest::AwaitLock { session: self.session.id, ticket, lock, wait_ms });
        self.request(request, "wait for a lock", message).await
    }

    /// Cancels the wait for a lock.
    pub async fn leave_lock_queue(&self, request: RequestId, ticket: u64) -> Result<(), ClientError> {
        let message = typed!(MetadataRequest::LeaveLockQueue { session: self.session.id, ticket });
        self.request(request, "cancel a lock request", message).await
    }

    /// Closes the session and releases its open files, waiting for at most `bound`. The client is unusable afterward.
    pub async fn close(&self, bound: Duration) -> Result<(), ClientError> {
        self.session.closed.store(true, Ordering::Release);
        self._tasks.stop();
        self.session.leases.end();
        let close = typed!(MetadataRequest::CloseSession { session: self.session.id, epoch: self.session.epoch });
        let (what, request, deadline) = ("close the session", RequestId::random(), Instant::now() + bound);
        match self.abandoned_leases_end() {
            Some(_) => self.session.channel.call(what, request, &close.message, deadline).await.map(drop),
            None => self.session.ask_until(what, request, &close, deadline).await,
        }
    }
}

#[async_trait]
impl TableSource for MetadataClient {
    fn table(&self) -> Arc<PartitionTable> {
        self.session.tables.current()
    }

    async fn refresh(&self, known: TableEpoch) -> Result<Arc<PartitionTable>, ClientError> {
        self.session.fetch_table(known).await
    }

    async fn report_damage(&self, damaged: Vec<(BlockId, DiskId)>) -> Result<(), ClientError> {
        let message = typed!(MetadataRequest::ReportDamage { damaged });
        self.session.ask("report damage", message).await
    }
}
