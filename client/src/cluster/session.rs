//! The state of an open session, which the metadata client shares with its background tasks. The session sends calls to
//! the leader, retries mutations until their outcome is known, and caches the partition table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_net::membership::table_cache::TableCache;
use cairn_proto::clock::Clock;
use cairn_proto::ids::{CommitSequence, InodeId, LeaseGeneration, RequestId, SessionEpoch, SessionId, TableEpoch};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::metadata::{
    ChangeEffects, LeaseGrant, LeaseRecall, MetadataReply, MetadataRequest, Mutation, MutationAttempt, MutationResult,
    Query, QueryResult, Stamp,
};
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::table_changes::TableUpdate;
use cairn_proto::{limits, typed};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::channel::Channel;
use super::error::ClientError;
use super::idleness::Idleness;
use super::lease_clock::LeaseClock;
use super::load_meter::LoadMeter;
use super::sender_memory::{NoCache, SenderMemory};
use super::slot_pool::{Slot, SlotClass, SlotPool};
use super::space_reservation::SpaceReservation;
use super::wakes::{Wake, Wakes};
use crate::handover::{Fate, SentMutation};

/// The delay after a renewal that has got no response.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_millis(10);

/// An event from the cluster that the client must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientEvent {
    /// A recall. The leader repeats it until the client responds.
    Recall(LeaseRecall),
    /// A release check of an inode, with its ticket. The leader repeats it, too.
    ReleaseCheck(InodeId, u64),
    /// The leader has no record of this session's shared leases, and now issues leases in the given lease epoch. All
    /// existing shared leases are invalid. The client must drop what it cached under those leases,
    /// [adopt](LeaseClock::adopt) the new epoch, and reclaim the leases on its open files. The client then [confirms
    /// the new epoch](super::MetadataClient::check_in) to the leader.
    NewGeneration(LeaseGeneration),
}

/// The response to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The result. An error can also be cached under a lease, for example when a directory entry does not exist.
    pub result: Result<QueryResult, FsError>,
    /// The commit sequence number of the state that the result reflects.
    pub sequence: CommitSequence,
    /// The leases that were granted with the result.
    pub grant: Option<LeaseGrant>,
}

/// The response to a mutation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The result of the mutation.
    pub result: Result<MutationResult, FsError>,
    /// The effects of the mutation, which the client uses to update its caches.
    pub effects: ChangeEffects,
}

/// The state that calls and background tasks share.
pub(super) struct Session {
    pub(super) channel: Channel,
    pub(super) id: SessionId,
    pub(super) epoch: SessionEpoch,
    pub(super) tables: TableCache,
    pub(super) leases: Arc<LeaseClock>,
    pub(super) reservation: Arc<SpaceReservation>,
    /// The number of lease-return requests that the session has sent.
    pub(super) returns: AtomicU64,
    /// Wakes the keep-alive task, so that the next keep-alive is sent immediately.
    pub(super) renew_now: Notify,
    pub(super) table_fetch: tokio::sync::Mutex<()>,
    pub(super) slots: SlotPool,
    /// The latest recorded mutation of each request slot.
    pub(super) sent: Mutex<BTreeMap<u16, SentMutation>>,
    /// The calls that the leader may tell to wait.
    pub(super) wakes: Wakes,
    pub(super) load: Arc<LoadMeter>,
    pub(super) idleness: Idleness,
    pub(super) ended: watch::Sender<bool>,
    pub(super) closed: AtomicBool,
    /// Whether the cluster has refused the last renewal, for example because the certificate has lost its grant.
    pub(super) is_refused: AtomicBool,
    /// Whether the session is being handed over to another process. No request is sent in the meantime.
    pub(super) frozen: watch::Sender<bool>,
}

impl Session {
    /// Creates the state of a session that has no valid leases yet.
    pub(super) fn new(
        channel: Channel,
        (id, epoch): (SessionId, SessionEpoch),
        slots: SlotPool,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            channel,
            id,
            epoch,
            tables: TableCache::default(),
            leases: Arc::new(LeaseClock::new(clock)),
            reservation: Arc::default(),
            returns: AtomicU64::new(0),
            renew_now: Notify::new(),
            table_fetch: tokio::sync::Mutex::new(()),
            slots,
            sent: Mutex::default(),
            wakes: Wakes::default(),
            load: Arc::default(),
            idleness: Idleness::default(),
            ended: watch::Sender::new(false),
            closed: AtomicBool::new(false),
            is_refused: AtomicBool::new(false),
            frozen: watch::Sender::new(false),
        }
    }

    /// Waits while the session is frozen.
    pub(super) async fn until_thawed(&self) {
        if *self.frozen.borrow() {
            // The wait cannot fail, because `self` owns the sender.
            let _ = self.frozen.subscribe().wait_for(|is_frozen| !is_frozen).await;
        }
    }

    /// Sends one request to the leader. If the response shows that the cluster has ended the session, marks the session
    /// as ended.
    pub(super) async fn call(
        &self,
        what: &'static str,
        request: RequestId,
        message: &MetadataRequest,
        deadline: Instant,
    ) -> Result<MetadataReply, ClientError> {
        self.until_thawed().await;
        // The end of a session is a common cause of losses, so the leader accepts their report afterwards.
        if *self.ended.borrow() && !matches!(message, MetadataRequest::ReportLosses { .. }) {
            return Err(ClientError::SessionEnded { session: self.id });
        }
        let result = self.channel.call(what, request, message, deadline).await;
        if let Err(ClientError::SessionEnded { .. }) = result
            && !self.ended.send_replace(true)
        {
            self.leases.end();
            self.wakes.wake_all();
            tracing::warn!(session = %self.id, "the cluster has ended this session");
        }
        result
    }

    /// Works like [`Self::call`], and returns the contents of the response.
    pub(super) async fn ask_until<T>(
        &self,
        what: &'static str,
        request: RequestId,
        typed: &Typed<MetadataRequest, T>,
        deadline: Instant,
    ) -> Result<T, ClientError> {
        Ok(typed.expected.of(self.call(what, request, &typed.message, deadline).await?)?)
    }

    /// Works like [`Self::ask_until`], with a new request ID and the usual timeout.
    pub(super) async fn ask<T>(&self, what: &'static str, typed: Typed<MetadataRequest, T>) -> Result<T, ClientError> {
        self.ask_until(what, RequestId::random(), &typed, self.channel.deadline()).await
    }

    /// Sends a request that renews the leases, and searches for another leader while there is no response. The request
    /// times out after one lease period, because a slower response would contain a lease that has already expired.
    pub(super) async fn renew<T>(&self, typed: &Typed<MetadataRequest, T>) -> Result<T, ClientError> {
        let deadline = Instant::now() + limits::SHARED_LEASE;
        let result = tokio::select! {
            answer = self.ask_until("renew the session", RequestId::random(), typed, deadline) => answer,
            never = self.channel.search_for_leader(&typed.message) => never,
        };
        self.is_refused.store(matches!(result, Err(ClientError::Refused { .. })), Ordering::Relaxed);
        result
    }

    /// Returns the delay after a failed renewal. Unless the renewal was refused, it has already been retried for a whole
    /// lease period.
    pub(super) fn renewal_retry_delay(&self) -> Duration {
        if self.is_refused.load(Ordering::Relaxed) { limits::KEEP_ALIVE_INTERVAL } else { RENEWAL_RETRY_DELAY }
    }

    /// Sends a query, and repeats it while the leader is busy with another client's lease.
    pub(super) async fn read(&self, request: RequestId, query: Query, lease: bool) -> Result<Answer, ClientError> {
        let typed = typed!(MetadataRequest::Query { session: self.id, query, lease });
        let (begun, first_deadline) = (cairn_runtime::pauses::Stopwatch::start(), self.channel.deadline());
        let (deadline, mut wake) = (move || first_deadline + begun.paused(), self.wakes.subscribe(request));
        loop {
            if lease {
                self.idleness.mark_used();
            }
            match self.ask_until("read", request, &typed, deadline()).await? {
                Some((result, sequence, grant)) => return Ok(Answer { result, sequence, grant }),
                None => wake.wait(deadline().min(self.next_attempt())).await,
            }
            if Instant::now() >= deadline() {
                let tried = "the leader, which waits for another client to release its lease".to_owned();
                return Err(ClientError::TimedOut { what: "read", waited: begun.elapsed(), tried });
            }
        }
    }

    /// Returns the time at which a call that the leader has not woken is repeated. The wake may have been lost.
    fn next_attempt(&self) -> Instant {
        Instant::now() + self.channel.settings.attempt_timeout
    }

    /// Performs a mutation, and retries until there is a definite response. While the mutation waits for another
    /// client, it occupies no request slot, and its sender can abandon it.
    pub(super) async fn perform(
        &self,
        request: RequestId,
        mutation: &Mutation,
        memory: &dyn SenderMemory,
    ) -> Result<Changed, ClientError> {
        let mut wake = self.wakes.subscribe(request);
        loop {
            let slot = self.slots.take(SlotClass::of(mutation, memory)).await;
            if let Err(error) = memory.check_wanted() {
                self.slots.unused(slot);
                return Err(error);
            }
            let result = self.settle(request, &slot, mutation, memory, &mut wake).await;
            // After a success, the sender records the result.
            if let Some(record) = memory.record().filter(|_| result.is_ok()) {
                record.set(Fate::NotApplied);
            }
            let has_succeeded = |changed: &Option<Changed>| changed.as_ref().is_some_and(|it| it.result.is_ok());
            memory.is_settled(result.as_ref().ok().map(has_succeeded));
            self.release(request, slot, result.as_ref().err());
            match result? {
                Some(changed) => return Ok(changed),
                None => wake.wait(self.next_attempt()).await,
            }
        }
    }

    /// Returns a slot to the pool, unless the outcome of its mutation is unknown.
    fn release(&self, request: RequestId, slot: Slot, error: Option<&ClientError>) {
        match error {
            None | Some(ClientError::Fs(_)) => self.slots.settled(slot),
            // If the mutation was rejected before it was proposed to Raft, the next mutation in this request slot can
            // reuse the sequence number. The slot is also released if the session has ended. An occupied slot would
            // block the waiting tasks forever, and they would never learn that the session has ended.
            Some(error) if !error.leaves_outcome_unknown() => self.slots.unused(slot),
            Some(error) => {
                tracing::error!(
                    %request, slot = %slot.id, %error,
                    "the outcome of a mutation is unknown; its slot will not be reused"
                );
                self.slots.abandon();
            }
        }
    }

    /// Sends a mutation in a slot. Returns `None` if the mutation must wait for another client. It has then not been
    /// applied, and the slot's sequence number is used up.
    async fn settle(
        &self,
        request: RequestId,
        slot: &Slot,
        mutation: &Mutation,
        memory: &dyn SenderMemory,
        wake: &mut Wake<'_>,
    ) -> Result<Option<Changed>, ClientError> {
        let stamp = Stamp { session: self.id, epoch: self.epoch, slot: slot.id, sequence: slot.sequence };
        memory.is_stamped(stamp);
        if let Some(record) = memory.record() {
            self.note_sent(stamp, record);
        }
        loop {
            if let Some(changed) = self.send(request, stamp, mutation, memory).await? {
                return Ok(Some(changed));
            }
            // Buffered changes keep their stamp, because the successor of a crashed client concludes from a used
            // sequence number that they are stored.
            if !memory.is_write_back() && self.withdraw(stamp).await? {
                return Ok(None);
            }
            wake.wait(self.next_attempt()).await;
        }
    }

    /// Leaves a mutation to the successor in case it gets no response. A session that has ended sends nothing, and hands
    /// out the stamps of other mutations that may have been applied.
    fn note_sent(&self, stamp: Stamp, record: &SentMutation) {
        let mut sent = self.sent.lock();
        if !*self.ended.borrow() {
            record.set(Fate::Open(stamp));
            sent.insert(stamp.slot.0, record.clone());
        }
    }

    /// Uses up a stamp with an empty batch, so that no earlier attempt with that stamp can be applied any more. Returns
    /// false if such an attempt has come first, in which case the slot has remembered the result of that attempt.
    async fn withdraw(&self, stamp: Stamp) -> Result<bool, ClientError> {
        let nothing = Mutation::Batch { operations: Vec::new() };
        let changed = self.send(RequestId::random(), stamp, &nothing, &NoCache).await?;
        Ok(matches!(changed, Some(Changed { result: Ok(MutationResult::Batch { .. }), .. })))
    }

    /// Sends a mutation until the leader responds with its outcome, or with `Busy`, for which `None` is returned.
    async fn send(
        &self,
        request: RequestId,
        stamp: Stamp,
        mutation: &Mutation,
        memory: &dyn SenderMemory,
    ) -> Result<Option<Changed>, ClientError> {
        let user = memory.user().filter(|_| mutation.is_audited());
        loop {
            self.idleness.mark_used();
            let (covered, taken_for) = (memory.suspended(), memory.expected_dentries());
            let message =
                typed!(MetadataRequest::Mutate { user, stamp, mutation: mutation.clone(), covered, taken_for });
            match self.ask_until("change", request, &message, self.channel.deadline()).await {
                Ok(MutationAttempt::Settled(result, effects)) => return Ok(Some(Changed { result, effects })),
                Ok(MutationAttempt::Busy) => return Ok(None),
                // The retry uses the same `stamp` (session, epoch, slot and sequence number), so that the leader can
                // detect a duplicate. A previous attempt may have been applied although its response was lost.
                Ok(MutationAttempt::NotCovered(inodes)) => memory.suspend(inodes).await,
                Err(ClientError::TimedOut { tried, .. }) if !self.closed.load(Ordering::Acquire) => {
                    tracing::warn!(
                        %request, slot = %stamp.slot, tried,
                        "no response to a mutation yet; sending it again"
                    );
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Fetches the partition table, unless the cached table is already newer than `known`.
    pub(super) async fn fetch_table(&self, known: TableEpoch) -> Result<Arc<PartitionTable>, ClientError> {
        let _one_at_a_time = self.table_fetch.lock().await;
        let have = self.tables.current();
        if have.epoch > known {
            return Ok(have);
        }
        let mut known = have.epoch;
        loop {
            let table = match self.ask("fetch the partition table", typed!(MetadataRequest::Table { known })).await? {
                TableUpdate::Unchanged => return Ok(have),
                TableUpdate::Whole(table) => Some(table),
                TableUpdate::Changes(changes) => changes.apply_to(&have),
            };
            match table {
                Some(table) => return Ok(self.tables.install(table)),
                None if known != TableEpoch(0) => known = TableEpoch(0),
                None => return Err(ClientError::Protocol { reason: "the leader has sent no whole table".into() }),
            }
        }
    }

    /// Fetches the partition table if `epoch` is new. This uses a separate task, so that renewals are not delayed.
    pub(super) fn learn_of_table(self: &Arc<Self>, epoch: TableEpoch) {
        let (session, have) = (self.clone(), self.tables.current().epoch);
        if epoch > have {
            cairn_runtime::task::spawn(async move {
                if let Err(error) = session.fetch_table(have).await {
                    tracing::warn!(%error, "cannot fetch the new partition table yet");
                }
            });
        }
    }
}
