//! The queue of waiting lock requests. The module is pure. The locks themselves are in the replicated state, and the
//! caller passes them in. The queue exists for one leader's term. Requests for the same byte range are served in
//! arrival order. When a waiter's turn comes, the waiter has priority over other requests for a short time.
//!
//! A request is delayed only by a lock that is held, or by a waiter that currently has its turn. A request never waits
//! behind a waiter that is itself blocked by a lock. Such a wait could create a deadlock that the applications did not
//! cause. The exception is a waiter that only retained locks block, because they end without any application's help. It
//! has priority over the sessions that retain them, which could otherwise lock again before each release.

mod deadlock;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::locks::{HeldLock, LockOwner, LockRequest, LockWait};
use cairn_proto::tunables::tunables;

use crate::storage::StorageError;

/// The time for which a waiter has priority once its turn has come. A client requests the lock as soon as it is
/// notified.
pub const TURN_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time for which a session's requests are delayed while it stores the changes that a waiter needs.
const STORING_TIMEOUT: Duration = Duration::from_secs(10);
/// A waiting request expires if its client does not poll within this time. A client that no longer polls has
/// disconnected or stopped waiting.
pub const POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies a waiting lock request by its session and by a number that the client has assigned.
pub type Ticket = (SessionId, u64);
/// Reads the locks of a file.
pub type Locks<'l> = dyn Fn(InodeId) -> Result<Vec<HeldLock>, StorageError> + 'l;

/// A waiting lock request.
#[derive(Clone, Debug)]
struct Waiter {
    ticket: Ticket,
    lock: LockRequest,
    /// The time of the client's last poll.
    polled: Duration,
    /// The time at which this waiter's turn began.
    turn: Option<Duration>,
    /// Whether the last poll has found the lock taken. A client also polls before its first attempt, and an application
    /// does not wait until such an attempt has failed.
    is_blocked: bool,
    /// The time since which only retained locks block this waiter, and their sessions.
    retained_by: Option<(Duration, Vec<SessionId>)>,
    /// Whether a client has responded that it cannot pass on such a lock. Its applications then keep sharing the lock.
    is_stalled: bool,
}

impl Waiter {
    fn conflicts(&self, session: SessionId, lock: &LockRequest) -> bool {
        as_held(self.ticket.0, &self.lock).blocks(session, lock)
    }

    /// Returns whether this waiter would have its turn if it did not wait for the session to store its changes.
    fn awaits_changes_of(&self, session: SessionId, now: Duration) -> bool {
        let awaits = |(since, by): &(Duration, Vec<SessionId>)| now < *since + STORING_TIMEOUT && by.contains(&session);
        !self.is_stalled && self.retained_by.as_ref().is_some_and(awaits)
    }

    /// Records which retained locks block this waiter. Returns whether any lock does.
    fn note_locks<'l>(&mut self, locks: impl Iterator<Item = &'l HeldLock>, now: Duration) -> bool {
        let (retained, others): (Vec<&HeldLock>, Vec<&HeldLock>) =
            locks.filter(|held| held.blocks(self.ticket.0, &self.lock)).partition(|held| held.owner.is_retained());
        let since = self.retained_by.take().map_or(now, |(since, _)| since);
        if retained.is_empty() {
            self.is_stalled = false;
        } else if others.is_empty() {
            self.retained_by = Some((since, retained.iter().map(|held| held.session).collect()));
        }
        !(retained.is_empty() && others.is_empty())
    }
}

/// All waiting lock requests.
#[derive(Debug, Default)]
pub struct LockQueue {
    /// The waiters in arrival order.
    waiters: BTreeMap<u64, Waiter>,
    places: BTreeMap<Ticket, u64>,
    files: BTreeMap<InodeId, BTreeSet<u64>>,
    next: u64,
}

impl LockQueue {
    /// Handles a client's first or repeated poll for a lock. Returns `Free` if it is the waiter's turn.
    pub fn wait(
        &mut self,
        ticket: Ticket,
        lock: &LockRequest,
        now: Duration,
        locks: &Locks<'_>,
    ) -> Result<LockWait, StorageError> {
        let place = match self.places.get(&ticket) {
            Some(place) => *place,
            None => {
                let (from, to) = ((ticket.0, 0), (ticket.0, u64::MAX));
                if self.places.range(from..=to).count() >= tunables().lock_waits_per_session {
                    return Ok(LockWait::TooMany);
                }
                self.next += 1;
                let waiter = Waiter {
                    ticket,
                    lock: *lock,
                    polled: now,
                    turn: None,
                    is_blocked: false,
                    retained_by: None,
                    is_stalled: false,
                };
                self.waiters.insert(self.next, waiter);
                self.places.insert(ticket, self.next);
                self.files.entry(lock.inode).or_default().insert(self.next);
                self.next
            }
        };
        if let Some(waiter) = self.waiters.get_mut(&place) {
            waiter.polled = now;
        }
        self.next_turns(lock.inode, now, locks)?;
        if let Some(waiter) = self.waiters.get_mut(&place) {
            waiter.is_blocked = waiter.turn.is_none();
            if !waiter.is_blocked {
                return Ok(LockWait::Free);
            }
        }
        if deadlock::would_deadlock(self, ticket.0, lock, locks)? {
            self.leave(ticket);
            return Ok(LockWait::Deadlock);
        }
        Ok(LockWait::Busy)
    }

    /// Removes a waiter that has acquired its lock or no longer wants the lock. Returns the file's inode, because other
    /// waiters for that file may now be able to proceed.
    pub fn leave(&mut self, ticket: Ticket) -> Option<InodeId> {
        let place = self.places.remove(&ticket)?;
        let waiter = self.waiters.remove(&place)?;
        let inode = waiter.lock.inode;
        if let Some(places) = self.files.get_mut(&inode) {
            places.remove(&place);
            if places.is_empty() {
                self.files.remove(&inode);
            }
        }
        Some(inode)
    }

    /// Removes all waiters of a session. Returns the files that they were waiting for.
    pub fn end_session(&mut self, session: SessionId) -> BTreeSet<InodeId> {
        let tickets: Vec<Ticket> =
            self.places.range((session, 0)..=(session, u64::MAX)).map(|(ticket, _)| *ticket).collect();
        tickets.into_iter().filter_map(|ticket| self.leave(ticket)).collect()
    }

    /// Updates the turns after the locks or the waiters of a file may have changed. Returns the waiters whose turn has
    /// just begun.
    pub fn next_turns(
        &mut self,
        inode: InodeId,
        now: Duration,
        locks: &Locks<'_>,
    ) -> Result<Vec<Ticket>, StorageError> {
        self.expire(inode, now);
        let Some(places) = self.files.get(&inode) else { return Ok(Vec::new()) };
        let held = locks(inode)?;
        let (mut first, mut woken): (Vec<HeldLock>, _) = (Vec::new(), Vec::new());
        let mut awaiting_changes: Vec<Waiter> = Vec::new();
        for place in places {
            let Some(waiter) = self.waiters.get_mut(place) else { continue };
            let session = waiter.ticket.0;
            let is_taken = waiter.note_locks(held.iter().chain(&first), now);
            if waiter.retained_by.is_some() {
                awaiting_changes.push(waiter.clone());
            }
            let goes_first =
                |other: &Waiter| other.awaits_changes_of(session, now) && other.conflicts(session, &waiter.lock);
            if is_taken || awaiting_changes.iter().any(goes_first) {
                // If this waiter had its turn, it loses the turn, because a conflicting request now has the lock or has
                // priority.
                waiter.turn = None;
                continue;
            }
            first.push(as_held(session, &waiter.lock));
            if waiter.turn.is_none() {
                waiter.turn = Some(now);
                woken.push(waiter.ticket);
            }
        }
        Ok(woken)
    }

    /// Returns whether the request conflicts with an earlier waiter that has priority. A waiter that is blocked by an
    /// application's lock has none. However, a request that is blocked too stays behind it, because the unlock may
    /// already be on its way, and the request would then be granted first.
    pub fn is_behind(
        &self,
        ticket: Ticket,
        lock: &LockRequest,
        now: Duration,
        locks: &Locks<'_>,
    ) -> Result<bool, StorageError> {
        let (session, own) = (ticket.0, self.places.get(&ticket).copied().unwrap_or(u64::MAX));
        let Some(places) = self.files.get(&lock.inode) else { return Ok(false) };
        let is_taken =
            locks(lock.inode)?.iter().any(|held| held.owner != LockOwner::UNKNOWN && held.blocks(session, lock));
        Ok(places.range(..own).filter_map(|place| self.waiters.get(place)).any(|other| {
            let has_turn = other.turn.is_some_and(|since| now < since + TURN_TIMEOUT);
            (has_turn || is_taken || other.awaits_changes_of(session, now)) && other.conflicts(session, lock)
        }))
    }

    /// Records that a retained lock which blocks a waiter cannot be passed on now.
    pub fn stall(&mut self, ticket: Ticket) {
        if let Some(waiter) = self.places.get(&ticket).and_then(|place| self.waiters.get_mut(place)) {
            waiter.is_stalled = true;
        }
    }

    /// Returns whether a file has several waiters.
    pub fn has_several(&self, inode: InodeId) -> bool {
        self.files.get(&inode).is_some_and(|places| places.len() > 1)
    }

    /// Returns the files that have waiters.
    pub fn files(&self) -> Vec<InodeId> {
        self.files.keys().copied().collect()
    }

    /// Returns the waiting requests in arrival order, for one file or for all files.
    pub fn waiting(&self, inode: Option<InodeId>) -> Vec<(SessionId, LockRequest)> {
        let of_file = self
            .waiters
            .values()
            .filter(|waiter| waiter.is_blocked && inode.is_none_or(|inode| waiter.lock.inode == inode));
        of_file.map(|waiter| (waiter.ticket.0, waiter.lock)).collect()
    }

    /// Returns the number of waiters.
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Returns whether there are no waiters.
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns the locks that the session's lock owners are waiting for.
    fn waits_of(&self, session: SessionId) -> impl Iterator<Item = &LockRequest> {
        let places = self.places.range((session, 0)..=(session, u64::MAX)).map(|(_, place)| place);
        places.filter_map(|place| self.waiters.get(place)).filter(|waiter| waiter.is_blocked).map(|waiter| &waiter.lock)
    }

    fn expire(&mut self, inode: InodeId, now: Duration) {
        let Some(places) = self.files.get(&inode) else { return };
        let is_over = |waiter: &&Waiter| {
            let passed =
                waiter.turn.is_some_and(|since| now >= since + TURN_TIMEOUT) && now >= waiter.polled + TURN_TIMEOUT;
            passed || now >= waiter.polled + POLL_TIMEOUT
        };
        let over: Vec<Ticket> = places
            .iter()
            .filter_map(|place| self.waiters.get(place))
            .filter(is_over)
            .map(|waiter| waiter.ticket)
            .collect();
        for ticket in over {
            self.leave(ticket);
        }
    }
}

/// Returns the lock that a waiter will hold once its request succeeds.
fn as_held(session: SessionId, lock: &LockRequest) -> HeldLock {
    HeldLock { session, owner: lock.owner, range: lock.range, write: lock.write, pid: lock.pid }
}
