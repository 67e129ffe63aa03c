//! Prevents the kernel from serving `stat` from its cache while this client changes the attributes of an inode.
//!
//! The kernel updates its cached attributes only at the end of a `write`, `truncate` or similar call. Before that
//! point, the change is already visible to other clients, to direct reads, and to a `stat` that reaches this client. A
//! later `stat` that the kernel serves from its cache would then return older attributes. The client therefore
//! invalidates the cached attributes before it makes the change, and sends attributes without a TTL until the change is
//! complete.
//!
//! The table has a fixed size, and several inodes share each slot. A collision can cause an unnecessary notification or
//! a TTL of zero, but never a missing notification.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

use super::recent_replies::TAKES_EFFECT_WITHIN;

/// The number of slots in the table. The number affects only how often inodes collide.
const SLOTS: usize = 1 << 12;

/// Tracks which inodes are being changed, and which inodes may have valid attributes in the kernel's cache.
#[derive(Debug)]
pub(crate) struct ChangeTracker {
    slots: Box<[Arc<Mutex<Slot>>]>,
}

#[derive(Debug, Default)]
struct Slot {
    changes_in_progress: u32,
    last_change_ended: Option<Instant>,
    /// The TTL that was most recently issued for an inode in this table slot. The field is `None` if the client has
    /// since invalidated the cached attributes of that inode.
    newest: Option<IssuedTtl>,
    /// When a TTL for another inode replaces the TTL in `newest`, the replaced TTL may still be running. This is the
    /// time by which all replaced TTLs have expired.
    displaced_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct IssuedTtl {
    inode: InodeId,
    granted: Instant,
    until: Instant,
}

/// A change of attributes. It ends when this value is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct ChangeInProgress(Arc<Mutex<Slot>>);

impl Default for ChangeTracker {
    fn default() -> Self {
        Self { slots: (0..SLOTS).map(|_| Arc::default()).collect() }
    }
}

impl ChangeTracker {
    /// Returns the TTL for attributes that were read no earlier than `since`. The result is `ttl`, or zero if a change
    /// may have made the attributes stale.
    pub(crate) fn grant(&self, inode: InodeId, ttl: Duration, since: Instant) -> Duration {
        let mut slot = self.slot(inode).lock();
        if slot.changes_in_progress > 0 || slot.last_change_ended >= Some(since) {
            return Duration::ZERO;
        }
        let granted = Instant::now();
        let mut until = granted + ttl + TAKES_EFFECT_WITHIN;
        match slot.newest {
            Some(older) if older.inode == inode => until = until.max(older.until),
            Some(other) => slot.displaced_until = slot.displaced_until.max(Some(other.until)),
            None => {}
        }
        slot.newest = Some(IssuedTtl { inode, granted, until });
        ttl
    }

    /// Begins a change of an inode's attributes. Calls `invalidate` if the kernel may have cached valid attributes of
    /// the inode. `invalidate` must not block.
    pub(crate) fn begin(&self, inode: InodeId, invalidate: impl FnOnce()) -> ChangeInProgress {
        let shared = self.slot(inode);
        let mut slot = shared.lock();
        slot.changes_in_progress += 1;
        let own = slot.newest.take_if(|grant| grant.inode == inode).map(|grant| grant.until);
        if own.max(slot.displaced_until).is_some_and(|until| Instant::now() < until) {
            // The notification is sent while the lock is held. Otherwise a second change could find that no
            // notification is needed, and proceed before this notification has been sent.
            invalidate();
        }
        ChangeInProgress(shared.clone())
    }

    /// Records that the kernel's cached attributes were invalidated by a notification that was sent after `begun`. The
    /// next change then needs no notification. Avoiding one matters, because any notification can make the kernel
    /// discard a response that contains another client's changes.
    pub(crate) fn invalidated(&self, inode: InodeId, begun: Instant) {
        self.slot(inode).lock().newest.take_if(|grant| grant.inode == inode && grant.granted < begun);
    }

    fn slot(&self, inode: InodeId) -> &Arc<Mutex<Slot>> {
        &self.slots[inode.0 as usize % SLOTS]
    }
}

impl Drop for ChangeInProgress {
    fn drop(&mut self) {
        let mut slot = self.0.lock();
        slot.changes_in_progress -= 1;
        slot.last_change_ended = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeId = InodeId(5);
    const COLLIDING: InodeId = InodeId(5 + SLOTS as u64);
    const TTL: Duration = Duration::from_secs(3600);

    /// Returns an instant that is strictly later than every instant before the call.
    fn later() -> Instant {
        std::thread::sleep(Duration::from_millis(1));
        Instant::now()
    }

    fn change_notifies(tracker: &ChangeTracker, inode: InodeId) -> bool {
        let mut notified = false;
        drop(tracker.begin(inode, || notified = true));
        notified
    }

    #[test]
    fn only_the_first_change_after_a_ttl_notifies() {
        let tracker = ChangeTracker::default();
        assert!(!change_notifies(&tracker, FILE));
        assert_eq!(tracker.grant(FILE, TTL, later()), TTL);
        assert!(change_notifies(&tracker, FILE));
        assert!(!change_notifies(&tracker, FILE));
    }

    #[test]
    fn attributes_read_before_a_change_has_ended_get_no_ttl() {
        let tracker = ChangeTracker::default();
        let (first, second) = (tracker.begin(FILE, || ()), tracker.begin(FILE, || ()));
        drop(first);
        let read = later();
        assert_eq!(tracker.grant(FILE, TTL, read), Duration::ZERO);
        drop(second);
        assert_eq!(tracker.grant(FILE, TTL, read), Duration::ZERO);
        assert_eq!(tracker.grant(FILE, TTL, later()), TTL);
    }

    #[test]
    fn an_invalidation_covers_only_earlier_ttls() {
        let tracker = ChangeTracker::default();
        let before = Instant::now();
        tracker.grant(FILE, TTL, later());
        tracker.invalidated(FILE, before);
        assert!(change_notifies(&tracker, FILE));
        tracker.grant(FILE, TTL, later());
        tracker.invalidated(FILE, later());
        assert!(!change_notifies(&tracker, FILE));
    }

    #[test]
    fn a_collision_never_omits_a_notification() {
        let tracker = ChangeTracker::default();
        tracker.grant(FILE, TTL, later());
        tracker.invalidated(COLLIDING, later());
        assert!(!change_notifies(&tracker, COLLIDING));
        tracker.grant(COLLIDING, TTL, later());
        assert!(change_notifies(&tracker, COLLIDING));
        assert!(change_notifies(&tracker, FILE));
    }
}
