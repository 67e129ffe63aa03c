//! The leader's queue of waiting lock requests. The queue is checked when a lock is released, when a wait or a session
//! ends, and whenever a waiting client polls.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::locks::{LockRequest, LockWait};
use cairn_proto::protocol::metadata::{Mutation, MutationResult};
use cairn_proto::protocol::{FsError, ServiceError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::leader::context::{Context, broken, require_session};
use crate::lock_queue::{LockQueue, Locks, Ticket};
use crate::namespace::locks;
use crate::storage::StorageError;

/// The waiting lock requests during one leader's term.
#[derive(Default)]
pub(crate) struct LockWaits {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queue: LockQueue,
    /// The polls in progress. A poll is notified when its lock request may be next in line.
    polls: HashMap<Ticket, Arc<Notify>>,
}

impl State {
    fn wake(&mut self, inode: InodeId, now: Duration, locks: &Locks<'_>) -> Result<(), StorageError> {
        let woken = self.queue.next_turns(inode, now, locks)?;
        woken.iter().filter_map(|ticket| self.polls.get(ticket)).for_each(|poll| poll.notify_one());
        Ok(())
    }
}

impl LockWaits {
    /// Wakes the waiters whose turn has come, after the locks of a file may have changed.
    fn check(&self, context: &Context, inode: InodeId) {
        let mut state = self.state.lock();
        let view = context.group.view();
        // Each waiting client's poll repeats this check later, so logging the error is enough.
        if let Err(error) = state.wake(inode, context.clock.monotonic(), &|inode| locks::in_effect(&*view, inode, None))
        {
            tracing::error!(%error, %inode, "cannot read the locks of a file");
        }
    }

    /// Returns the waiting requests for one file or for all files.
    pub(crate) fn waiting(&self, inode: Option<InodeId>) -> Vec<(SessionId, LockRequest)> {
        self.state.lock().queue.waiting(inode)
    }

    /// Returns whether a file has several waiters.
    pub(crate) fn has_several(&self, inode: InodeId) -> bool {
        self.state.lock().queue.has_several(inode)
    }

    /// Removes a waiter from the queue. Its poll may still be in progress, and must not add it again.
    pub(crate) fn leave(&self, context: &Context, ticket: Ticket) {
        let left = {
            let mut state = self.state.lock();
            state.polls.remove(&ticket);
            state.queue.leave(ticket)
        };
        if let Some(inode) = left {
            self.check(context, inode);
        }
    }

    /// Updates the queue after a session has ended in the state and its locks were released.
    pub(crate) fn end_session(&self, context: &Context, session: SessionId) {
        let files = {
            let mut state = self.state.lock();
            state.queue.end_session(session);
            state.queue.files()
        };
        files.into_iter().for_each(|inode| self.check(context, inode));
    }

    /// Returns the mutation to propose. If an earlier, conflicting lock request currently has priority, this function
    /// sets the `behind` flag of a `SetLock`, which makes the mutation fail. A non-blocking request (`ticket` is 0) has
    /// no place in the queue, and may bypass the waiting requests.
    pub(crate) fn enqueue(
        &self,
        context: &Context,
        session: SessionId,
        mutation: Mutation,
    ) -> Result<Mutation, ServiceError> {
        let Mutation::SetLock { lock, ticket, behind: _ } = mutation else { return Ok(mutation) };
        let mut behind = false;
        if ticket != 0 {
            let mut state = self.state.lock();
            let (view, now) = (context.group.view(), context.clock.monotonic());
            let locks = |inode| locks::in_effect(&*view, inode, None);
            // The queue may not have learned of the latest unlock yet.
            state.wake(lock.inode, now, &locks).map_err(broken)?;
            behind = state.queue.is_behind((session, ticket), &lock, now, &locks).map_err(broken)?;
        }
        Ok(Mutation::SetLock { lock, ticket, behind })
    }

    /// Updates the queue after a mutation was applied or rejected.
    pub(crate) fn changed(
        &self,
        context: &Context,
        session: SessionId,
        mutation: &Mutation,
        result: &Result<MutationResult, FsError>,
    ) {
        match mutation {
            Mutation::SetLock { lock, ticket, .. } => {
                if matches!(result, Ok(MutationResult::Done)) {
                    self.leave(context, (session, *ticket));
                }
                // The request may have downgraded a lock, or released a lock in order to acquire it again. In both
                // cases, a waiting request may now be able to proceed.
                self.check(context, lock.inode);
            }
            Mutation::Unlock { inode, .. } => self.check(context, *inode),
            // The polls must ask for the retained lock.
            Mutation::RetainLocks { inode, .. } => {
                let state = self.state.lock();
                let waiting: HashSet<SessionId> = state.queue.waiting(Some(*inode)).iter().map(|(by, _)| *by).collect();
                if !waiting.is_empty() {
                    let polls = state.polls.iter().filter(|((by, _), _)| waiting.contains(by));
                    polls.for_each(|(_, poll)| poll.notify_one());
                }
            }
            _ => {}
        }
    }

    /// Starts a poll for a waiter. The poll is notified when it may be the waiter's turn.
    pub(crate) fn subscribe(&self, ticket: Ticket) -> LockPoll<'_> {
        let notify = Arc::new(Notify::new());
        self.state.lock().polls.insert(ticket, notify.clone());
        LockPoll { waits: self, ticket, notify }
    }
}

/// A poll by a client that waits for a lock.
pub(crate) struct LockPoll<'w> {
    waits: &'w LockWaits,
    ticket: Ticket,
    notify: Arc<Notify>,
}

impl LockPoll<'_> {
    /// Returns the current state of the wait.
    pub(crate) fn check(&self, context: &Context, lock: &LockRequest) -> Result<LockWait, ServiceError> {
        // While this poll checks the queue, another waiter may get its turn to acquire the lock. The queue reports this
        // only once, to whichever caller checks first. This poll must therefore wake the other waiter.
        self.waits.check(context, lock.inode);
        let session = self.ticket.0;
        let mut state = self.waits.state.lock();
        let view = context.group.view();
        require_session(&*view, session)?;
        if !state.polls.contains_key(&self.ticket) {
            return Ok(LockWait::Busy);
        }
        let now = context.clock.monotonic();
        state.queue.wait(self.ticket, lock, now, &|inode| locks::in_effect(&*view, inode, None)).map_err(broken)
    }

    /// Records that a retained lock stays. The next check lets the other waiters of its session proceed.
    pub(crate) fn stall(&self) {
        self.waits.state.lock().queue.stall(self.ticket);
    }

    /// Waits until it may be the waiter's turn.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

impl Drop for LockPoll<'_> {
    fn drop(&mut self) {
        let mut state = self.waits.state.lock();
        // A newer poll for the same lock request may have replaced this poll's entry. The newer entry must not be
        // removed.
        if state.polls.get(&self.ticket).is_some_and(|notify| Arc::ptr_eq(notify, &self.notify)) {
            state.polls.remove(&self.ticket);
        }
    }
}
