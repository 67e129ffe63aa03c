//! The mutation fence of a request. The fence prevents new leases on the inodes that a mutation changes, and lets the
//! request wait until no session holds a conflicting lease. A query that recalls an exclusive lease waits in the same
//! way. Dropping the [`MutationFence`] removes the fence.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, LeaseGeneration, SessionId};
use cairn_proto::protocol::ServiceError;
use tokio::time::Instant;

use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::lease::{LeaseTable, MutationId, Need, Readiness};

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
        work: impl FnOnce(&mut LeaseTable, MutationId) -> Readiness,
    ) -> Result<Self, ServiceError> {
        match leader.leases.begin(sender, work) {
            Some((id, readiness)) => {
                Ok(Self { leader: leader.clone(), sender: Some(sender), id, readiness, finished: false })
            }
            None => Err(ServiceError::SessionFenced { session: sender }),
        }
    }

    /// Like `begin`, but for an administrator's query, which has no session.
    pub(crate) fn without_session(
        leader: &Arc<Leader>,
        work: impl FnOnce(&mut LeaseTable, MutationId) -> Readiness,
    ) -> Self {
        let (id, readiness) = leader.leases.with(|table| {
            let id = table.begin_without_session();
            (id, work(table, id))
        });
        Self { leader: leader.clone(), sender: None, id, readiness, finished: false }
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

    /// Extends the fence to further inodes that the mutation needs.
    pub(crate) fn extend(&mut self, work: impl FnOnce(&mut LeaseTable, MutationId) -> Readiness) {
        self.readiness = self.leader.leases.with(|table| work(table, self.id));
    }

    /// Waits until no session holds a conflicting lease, or until the deadline. If the mutation removes the last link
    /// to a file, returns the sessions that have the file open.
    pub(crate) async fn ready(&mut self, context: &Context, deadline: Instant) -> Result<Vec<SessionId>, ServiceError> {
        if let Readiness::Ready { keep_open } = &mut self.readiness {
            return Ok(std::mem::take(keep_open));
        }
        let leases = &self.leader.leases;
        let notify = leases.mutation_notify(self.id);
        let ended = self.leader.ended();
        tokio::pin!(ended);
        loop {
            let until = match leases.with(|table| table.poll(self.id, context.clock.monotonic())) {
                Readiness::Ready { keep_open } => return Ok(keep_open),
                Readiness::Wait { until } => until,
            };
            let now = Instant::now();
            if now >= deadline {
                return Err(deadline_missed());
            }
            let wake_at = until.map_or(deadline, |until| now + until.saturating_sub(context.clock.monotonic()));
            tokio::select! {
                () = notify.notified() => {}
                () = tokio::time::sleep_until(wake_at.min(deadline)) => {}
                () = &mut ended => return Err(ServiceError::NotLeader { leader: None }),
            }
        }
    }

    /// Removes the fence after the mutation has been applied. `changed` lists the inodes that the mutation modified.
    /// See `LeaseTable::finish`. `progress` is true for the kinds of mutation that a client sends when it flushes its
    /// buffered changes. Such a mutation shows that the client is working on a lease recall.
    pub(crate) fn finish(
        &mut self,
        context: &Context,
        changed: &[InodeId],
        progress: bool,
    ) -> (Vec<InodeId>, LeaseGeneration) {
        self.finished = true;
        self.leader.leases.end(self.id, |table| {
            let now = context.clock.monotonic();
            let held = table.finish(self.id, changed, now);
            if let Some(sender) = self.sender.filter(|_| progress) {
                table.progress(sender, now);
            }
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

/// Recalls exclusive leases on behalf of no session, and waits until their holders have released them.
pub(crate) async fn recall_all(
    context: &Context,
    leader: &Arc<Leader>,
    deadline: Instant,
    held: Vec<(InodeId, SessionId)>,
) -> Result<(), ServiceError> {
    let needs = Vec::from_iter(held.into_iter().map(|(inode, holder)| Need {
        inode,
        change: false,
        exclusive: Some(holder),
        last_name: false,
        suspended: false,
        open: false,
    }));
    let mut fence = MutationFence::without_session(leader, |table, id| {
        let now = context.clock.monotonic();
        table.need(id, &needs, now);
        table.poll(id, now)
    });
    fence.ready(context, deadline).await.map(drop)
}

/// Returns the error for a missed deadline. When the deadline passes, the client has already timed out and will retry.
pub(crate) fn deadline_missed() -> ServiceError {
    ServiceError::Unavailable { reason: "another client did not release its leases in time; try again".into() }
}
