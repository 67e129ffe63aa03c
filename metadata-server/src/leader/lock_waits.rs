//! The queue of those who wait for locks. It is checked when a lock goes, when a wait or a session ends, and whenever a
//! mount repeats that it waits.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_common::ids::{InodeId, SessionId};
use cairn_common::protocol::locks::{LockRequest, LockWait};
use cairn_common::protocol::metadata::{Mutation, MutationResult};
use cairn_common::protocol::{FsError, ServiceError};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::context::{Context, broken};
use crate::lock_queue::{LockQueue, Ticket};
use crate::namespace::{cluster, locks};

/// Waits of a leadership.
#[derive(Default)]
pub(crate) struct LockWaits {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    queue: LockQueue,
    /// Polls under way: notified when it may be the turn of their wait.
    polls: HashMap<Ticket, Arc<Notify>>,
}

impl LockWaits {
    /// The locks of a file may have changed.
    fn check(&self, context: &Context, inode: InodeId) {
        let mut state = self.state.lock();
        let view = context.group.view();
        match state.queue.next_turns(inode, context.clock.monotonic(), &|inode| locks::held(&*view, inode)) {
            Ok(woken) => {
                for poll in woken.iter().filter_map(|ticket| state.polls.get(ticket)) {
                    poll.notify_one();
                }
            }
            // Each poll checks again by itself.
            Err(error) => tracing::error!(%error, %inode, "the locks of a file cannot be read"),
        }
    }

    /// Who waits, for locks of one file or of all.
    pub(crate) fn waiting(&self, inode: Option<InodeId>) -> Vec<(SessionId, LockRequest)> {
        self.state.lock().queue.waiting(inode)
    }

    /// A wait is over.
    pub(crate) fn leave(&self, context: &Context, ticket: Ticket) {
        let left = self.state.lock().queue.leave(ticket);
        if let Some(inode) = left {
            self.check(context, inode);
        }
    }

    /// A session has ended in the state, with its locks.
    pub(crate) fn end_session(&self, context: &Context, session: SessionId) {
        let files = {
            let mut state = self.state.lock();
            state.queue.end_session(session);
            state.queue.files()
        };
        files.into_iter().for_each(|inode| self.check(context, inode));
    }

    /// What a change of a lock is proposed as: behind another, if it is that one's turn. Who does not wait
    /// may come in between.
    pub(crate) fn enqueue(&self, context: &Context, session: SessionId, mutation: Mutation) -> Mutation {
        match mutation {
            Mutation::SetLock { lock, ticket, behind: _ } => {
                let now = context.clock.monotonic();
                let behind = ticket != 0 && self.state.lock().queue.is_behind((session, ticket), &lock, now);
                Mutation::SetLock { lock, ticket, behind }
            }
            other => other,
        }
    }

    /// A change was made or refused.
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
                // What was downgraded, or given up to be asked for anew.
                self.check(context, lock.inode);
            }
            Mutation::Unlock { inode, .. } => self.check(context, *inode),
            _ => {}
        }
    }

    /// Begins a poll of a wait; it is notified when it may be the wait's turn.
    pub(crate) fn subscribe(&self, ticket: Ticket) -> LockPoll<'_> {
        let notify = Arc::new(Notify::new());
        self.state.lock().polls.insert(ticket, notify.clone());
        LockPoll { waits: self, ticket, notify }
    }
}

/// A poll of a mount that waits for a lock.
pub(crate) struct LockPoll<'w> {
    waits: &'w LockWaits,
    ticket: Ticket,
    notify: Arc<Notify>,
}

impl LockPoll<'_> {
    /// Where the wait stands now.
    pub(crate) fn check(&self, context: &Context, lock: &LockRequest) -> Result<LockWait, ServiceError> {
        // A turn that this poll finds for another waiter is not found again, so that waiter must be notified now.
        self.waits.check(context, lock.inode);
        let session = self.ticket.0;
        let mut state = self.waits.state.lock();
        let view = context.group.view();
        if cluster::session(&*view, session).map_err(broken)?.is_none() {
            return Err(ServiceError::SessionFenced { session });
        }
        let now = context.clock.monotonic();
        state.queue.wait(self.ticket, lock, now, &|inode| locks::held(&*view, inode)).map_err(broken)
    }

    /// Returns when it may be the wait's turn.
    pub(crate) async fn notified(&self) {
        self.notify.notified().await;
    }
}

impl Drop for LockPoll<'_> {
    fn drop(&mut self) {
        let mut state = self.waits.state.lock();
        // A later poll of the same wait has put its own in.
        if state.polls.get(&self.ticket).is_some_and(|notify| Arc::ptr_eq(notify, &self.notify)) {
            state.polls.remove(&self.ticket);
        }
    }
}
