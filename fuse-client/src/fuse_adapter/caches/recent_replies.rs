//! Tracks the inodes for which the kernel recently received a response with a TTL. The response to a LOOKUP takes
//! effect only when the waiting application is scheduled again, which can take a while on a busy machine. Until then,
//! the inode is not in the kernel's cache, and an invalidation has no effect.
//!
//! Every response with a TTL is recorded, so recording must be cheap. The table is therefore lock-free and has a fixed
//! size. Several inodes share each slot of the table, and a slot keeps only the newest record. If two inodes collide,
//! the client may wait unnecessarily for a response about the other inode.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_proto::ids::InodeId;
use tokio::time::Instant;

/// The number of slots. It is large enough that collisions are rare even on a busy mount.
const PLACES: usize = 1 << 16;
/// The time within which a response is assumed to take effect.
pub(crate) const TAKES_EFFECT_WITHIN: Duration = Duration::from_millis(250);
/// The number of bits of a record that contain its time in milliseconds. The other bits identify the inode.
const TIME_BITS: u32 = 24;

/// The table of recent responses.
#[derive(Debug)]
pub(crate) struct RecentReplies {
    start: Instant,
    notes: Box<[AtomicU64]>,
}

impl Default for RecentReplies {
    fn default() -> Self {
        Self { start: Instant::now(), notes: (0..PLACES).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl RecentReplies {
    /// Records that the kernel is about to receive attributes with a TTL.
    pub(crate) fn note(&self, inode: InodeId) {
        self.place(inode).store(about(inode) | self.now(), Ordering::SeqCst);
    }

    /// Removes the record of an inode that the kernel has dropped from its cache.
    pub(crate) fn forget(&self, inode: InodeId) {
        let place = self.place(inode);
        let note = place.load(Ordering::SeqCst);
        if note >> TIME_BITS == about(inode) >> TIME_BITS {
            // If a newer record has been stored in the meantime, the newer record is kept.
            let _ = place.compare_exchange(note, 0, Ordering::SeqCst, Ordering::SeqCst);
        }
    }

    /// Returns the remaining time during which an earlier response may still take effect.
    pub(crate) fn left(&self, inode: InodeId) -> Duration {
        let note = self.place(inode).load(Ordering::SeqCst);
        let age = self.now().wrapping_sub(note) & ((1 << TIME_BITS) - 1);
        if note == 0 { Duration::ZERO } else { TAKES_EFFECT_WITHIN.saturating_sub(Duration::from_millis(age)) }
    }

    fn place(&self, inode: InodeId) -> &AtomicU64 {
        &self.notes[inode.0 as usize % PLACES]
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64 & ((1 << TIME_BITS) - 1)
    }
}

/// Returns the part of a record that identifies the inode.
fn about(inode: InodeId) -> u64 {
    inode.0 << TIME_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_note_ends_and_is_not_lost_with_that_of_another_inode() {
        let replies = RecentReplies::default();
        let (one, other, third) = (InodeId(5), InodeId(5 + PLACES as u64), InodeId(6));
        assert!(replies.left(one).is_zero());
        replies.note(one);
        assert!(!replies.left(one).is_zero() && replies.left(third).is_zero());
        replies.forget(other);
        assert!(!replies.left(one).is_zero(), "another one was forgotten");
        replies.note(other);
        assert!(!replies.left(one).is_zero(), "its answer may still be on its way");
        replies.forget(other);
        assert!(replies.left(other).is_zero());
        replies.note(one);
        tokio::time::advance(TAKES_EFFECT_WITHIN + Duration::from_millis(20)).await;
        assert!(replies.left(one).is_zero(), "its answer has taken effect long ago");
    }
}
