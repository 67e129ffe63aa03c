//! The mutation fence of a request. The fence prevents new leases on the inodes that a mutation changes, and lets the
//! request wait until no session holds a conflicting lease. A query that recalls an exclusive lease waits in the same
//! way. Dropping the [`MutationFence`] removes the fence.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_proto::clock::Clock;
use cairn_proto::ids::{InodeId, LeaseGeneration, SessionId};
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::protocol::ServiceError;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::parked::Key;
use super::turn_queues::{QueuePlace, Subject};
use crate::errors::unavailable;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::lease::{LeaseTable, MutationId, Need, Readiness};
use crate::namespace::cluster;
use crate::storage::ReadView;

/// A request is parked when the exclusive recall that it waits for has reached this age, or when it has waited this long
/// in a queue. Most recalls are faster.
const PARK_AFTER: Duration = Duration::from_millis(200);
/// The time that a client has to repeat a parked request before its fence is removed. The time starts with the wake, or
/// when the client stops waiting for one.
const REPEAT_WITHIN: Duration = Duration::from_millis(500);
/// The number of wakes within that time. A wake is lost if it goes to a poll that the client has given up, and the
/// request would then wait for the client's timer.
const WAKES: u32 = 4;
/// The maximum number of leases that are recalled while the lock of the lease table is held once.
const RECALLS_PER_LOCK: usize = 256;

/// How a request waits for other clients.
pub(crate) struct WaitLimit {
    /// The time at which the caller gives up.
    pub(crate) deadline: Instant,
    /// The key under which the request may be parked, if its response can be `Busy`.
    key: Option<Key>,
    is_parked: AtomicBool,
    /// The request's place among those that take turns with it.
    place: Mutex<Option<Arc<QueuePlace>>>,
}

impl WaitLimit {
    /// The request waits until the deadline.
    pub(crate) fn until(deadline: Instant) -> Self {
        Self { deadline, key: None, is_parked: AtomicBool::new(false), place: Mutex::default() }
    }

    /// The request is parked instead of waiting long for an exclusive lease. It replaces its earlier attempt.
    pub(crate) fn or_parked(leader: &Leader, deadline: Instant, key: Key) -> Self {
        let place = Mutex::new(leader.parked.take_over(&leader.leases, key));
        Self { key: Some(key), place, ..Self::until(deadline) }
    }

    /// Returns whether the request has failed only because it was parked, so that the response must be `Busy`.
    pub(crate) fn is_parked(&self) -> bool {
        self.is_parked.load(Ordering::Relaxed)
    }

    /// Returns whether the request takes turns with others, which would recall its leases at once.
    pub(crate) fn has_rivals(&self) -> bool {
        self.place.lock().as_ref().is_some_and(|place| place.has_rivals())
    }

    /// Returns whether the request is the first among the writers that wait for this file.
    pub(crate) fn is_next_writer(&self, inode: InodeId) -> bool {
        self.place.lock().as_ref().is_some_and(|place| place.subjects == [Subject::File(inode)] && place.is_first())
    }

    /// Joins the queues of the subjects, unless the request is in them already, and waits until it is the first.
    /// Returns false if the request has waited too long for that. Fails at the deadline, and when the request is parked.
    pub(crate) async fn queue(
        &self,
        context: &Context,
        leader: &Arc<Leader>,
        session: SessionId,
        subjects: Vec<Subject>,
    ) -> Result<bool, ServiceError> {
        let kept = self.place.lock().take().filter(|place| place.subjects == subjects);
        let place = kept.unwrap_or_else(|| Arc::new(leader.turns.join(subjects)));
        *self.place.lock() = Some(place.clone());
        if place.is_first() {
            return Ok(true);
        }
        let key = self.key;
        let until = if key.is_some() { self.deadline.min(Instant::now() + PARK_AFTER) } else { self.deadline };
        if let Ok(is_first) = tokio::time::timeout_at(until, place.reach_front()).await {
            return Ok(is_first);
        }
        if let Some(key) = key {
            let mut fence = MutationFence::begin(leader, session, |_, _| Ok(Readiness::Wait { until: None }))?;
            fence.park(context, self, key);
        }
        Err(deadline_missed())
    }

    /// Lets the next request continue before this request has ended.
    pub(crate) fn leave_queue(&self) {
        *self.place.lock() = None;
    }
}

/// The fence of one request.
pub(crate) struct MutationFence {
    leader: Arc<Leader>,
    sender: Option<SessionId>,
    id: MutationId,
    readiness: Readiness,
    finished: bool,
}

impl MutationFence {
    /// Begins a mutation. `work` must tell the lease table which inodes the mutation needs, and then ask the table
    /// whether the mutation can proceed.
    pub(crate) fn begin(
        leader: &Arc<Leader>,
        sender: SessionId,
        work: impl FnOnce(&mut LeaseTable, MutationId) -> Result<Readiness, ServiceError>,
    ) -> Result<Self, ServiceError> {
        let (id, readiness) =
            leader.leases.begin(sender, work).ok_or(ServiceError::SessionEnded { session: sender })?;
        let mut fence = Self::waiting(leader, Some(sender), id);
        fence.readiness = readiness?;
        Ok(fence)
    }

    /// Like `begin`, but for an administrator's query, which has no session and needs no inodes yet.
    pub(crate) fn without_session(leader: &Arc<Leader>) -> Self {
        Self::waiting(leader, None, leader.leases.with(LeaseTable::begin_without_session))
    }

    fn waiting(leader: &Arc<Leader>, sender: Option<SessionId>, id: MutationId) -> Self {
        Self { leader: leader.clone(), sender, id, readiness: Readiness::Wait { until: None }, finished: false }
    }

    pub(crate) fn leader(&self) -> &Leader {
        &self.leader
    }

    /// Returns whether another pending mutation also has a mutation fence on the inode.
    pub(crate) fn is_shared(&self, inode: InodeId) -> bool {
        self.leader.leases.with(|table| table.shares_fence(self.id, inode))
    }

    /// Returns whether another session has reported that an application has the file open.
    pub(crate) fn is_open_elsewhere(&self, sender: SessionId, inode: InodeId) -> bool {
        self.leader.leases.with(|table| table.is_open_elsewhere(sender, inode))
    }

    /// See [`LeaseTable::is_cached_elsewhere`].
    pub(crate) fn is_cached_elsewhere(&self, sender: SessionId, inode: InodeId) -> bool {
        self.leader.leases.with(|table| table.is_cached_elsewhere(sender, inode))
    }

    /// Extends the fence to further inodes that the mutation needs.
    pub(crate) fn extend(
        &mut self,
        work: impl FnOnce(&mut LeaseTable, MutationId) -> Result<Readiness, ServiceError>,
    ) -> Result<(), ServiceError> {
        self.readiness = self.leader.leases.with(|table| work(table, self.id))?;
        Ok(())
    }

    /// Waits until no session holds a conflicting lease. If the mutation removes the last link to a file, returns the
    /// sessions that have the file open. Fails at the deadline, and when the request is parked.
    pub(crate) async fn ready(
        &mut self,
        context: &Context,
        wait_limit: &WaitLimit,
    ) -> Result<Vec<SessionId>, ServiceError> {
        if let Readiness::Ready { keep_open } = &mut self.readiness {
            return Ok(std::mem::take(keep_open));
        }
        let key = wait_limit.key;
        match (self.wait(&*context.clock, wait_limit.deadline, key.is_some()).await?, key) {
            (Some(keep_open), _) => return Ok(keep_open),
            (None, Some(key)) => self.park(context, wait_limit, key),
            (None, None) => {}
        }
        Err(deadline_missed())
    }

    /// Returns None if `may_park` is set and the request is to be parked.
    async fn wait(
        &self,
        clock: &dyn Clock,
        deadline: Instant,
        may_park: bool,
    ) -> Result<Option<Vec<SessionId>>, ServiceError> {
        let leases = &self.leader.leases;
        let notify = leases.mutation_notify(self.id);
        let ended = self.leader.ended();
        tokio::pin!(ended);
        loop {
            let (readiness, blocked) =
                leases.with(|table| (table.poll(self.id, clock.monotonic()), table.blocked_since(self.id)));
            let until = match readiness {
                Readiness::Ready { keep_open } => return Ok(Some(keep_open)),
                Readiness::Wait { until } => until,
            };
            let park_at = blocked.filter(|_| may_park).map(|since| since + PARK_AFTER);
            if park_at.is_some_and(|at| clock.monotonic() >= at) {
                return Ok(None);
            }
            let now = Instant::now();
            if now >= deadline {
                return Err(deadline_missed());
            }
            let until = [until, park_at].into_iter().flatten().min();
            let wake_at = until.map_or(deadline, |until| now + until.saturating_sub(clock.monotonic()));
            tokio::select! {
                () = notify.notified() => {}
                () = tokio::time::sleep_until(wake_at.min(deadline)) => {}
                () = &mut ended => return Err(ServiceError::NotLeader { leader: None }),
            }
        }
    }

    /// Moves the fence to a task, which wakes the client when the request can proceed.
    fn park(&mut self, context: &Context, wait_limit: &WaitLimit, key: Key) {
        self.finished = true;
        wait_limit.is_parked.store(true, Ordering::Relaxed);
        let place = wait_limit.place.lock().clone();
        let (fence, clock) = (Self::waiting(&self.leader, self.sender, self.id), context.clock.clone());
        self.leader.leases.with(|table| table.keep_place(self.id));
        let repeated = self.leader.parked.insert(key, self.id, place.clone());
        cairn_runtime::task::spawn(async move {
            let Leader { parked, leases, .. } = &*fence.leader;
            let watch = async {
                if let Some(place) = &place {
                    place.reach_front().await;
                }
                if fence.wait(&*clock, Instant::now() + ATTEMPT_TIMEOUT + REPEAT_WITHIN, false).await.is_ok() {
                    for _ in 0..WAKES {
                        parked.wake(leases, key);
                        tokio::time::sleep(REPEAT_WITHIN / WAKES).await;
                    }
                }
            };
            tokio::select! {
                biased;
                _ = repeated => {}
                () = watch => parked.remove(key, fence.id),
            }
        });
    }

    /// Removes the fence after the mutation has been applied. `changed` lists the inodes that the mutation modified.
    /// See `LeaseTable::finish`.
    pub(crate) fn finish(&mut self, context: &Context, changed: &[InodeId]) -> (Vec<InodeId>, LeaseGeneration) {
        self.finished = true;
        self.leader.leases.end(self.id, |table| {
            let held = table.finish(self.id, changed, context.clock.monotonic());
            (held, self.sender.and_then(|sender| table.epoch(sender)).unwrap_or_default())
        })
    }
}

impl Drop for MutationFence {
    fn drop(&mut self) {
        if !self.finished {
            self.leader.leases.end(self.id, |table| table.abandon(self.id));
        }
    }
}

/// Returns the needs that recall those of the leases in `held` which still exist. The view must have been taken under
/// the lock of the lease table. A release is then either in the view, or finds the recall in the table and completes
/// it.
pub(crate) fn still_held(view: &dyn ReadView, held: &[(InodeId, SessionId)]) -> Result<Vec<Need>, ServiceError> {
    let mut needs = Vec::with_capacity(held.len());
    for &(inode, holder) in held {
        let exclusive = Some(holder);
        if cluster::exclusive_holder(view, inode).map_err(broken)? == exclusive {
            needs.push(Need { inode, change: false, exclusive, last_name: false, suspended: false, open: false });
        }
    }
    Ok(needs)
}

/// Recalls exclusive leases on behalf of no session, and waits until their holders have released or lost them.
pub(crate) async fn recall_all(
    context: &Context,
    leader: &Arc<Leader>,
    deadline: Instant,
    held: Vec<(InodeId, SessionId)>,
) -> Result<(), ServiceError> {
    let mut fence = MutationFence::without_session(leader);
    for held in held.chunks(RECALLS_PER_LOCK) {
        fence.extend(|table, id| {
            table.need(id, &still_held(&*context.group.view(), held)?, context.clock.monotonic());
            Ok(Readiness::Wait { until: None })
        })?;
        tokio::task::yield_now().await;
    }
    fence.ready(context, &WaitLimit::until(deadline)).await.map(drop)
}

/// Recalls exclusive leases for background work. A holder that does not respond keeps its leases.
pub(crate) async fn recall_without_waiting(
    context: &Context,
    leader: &Leader,
    held: &[(InodeId, SessionId)],
) -> Result<(), ServiceError> {
    for held in held.chunks(RECALLS_PER_LOCK) {
        leader.leases.with(|table| {
            let needs = still_held(&*context.group.view(), held);
            needs.map(|needs| table.recall_without_waiting(&needs, context.clock.monotonic()))
        })?;
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Returns the error for a missed deadline. When the deadline passes, the client has already timed out and will retry.
pub(crate) fn deadline_missed() -> ServiceError {
    unavailable("another client did not release its leases in time; try again")
}
