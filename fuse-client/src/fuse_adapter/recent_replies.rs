//! Inodes about which the kernel got an answer with a TTL a moment ago. An answer to a LOOKUP takes effect only when
//! the program that waits for it runs again, and on a busy machine that takes a while: until then the kernel does not
//! know the inode, and an invalidation finds nothing.
//!
//! A table of fixed size without locks, because every answer is noted. Inodes share places, and the newest note is
//! kept: then an answer is waited for that is about another.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_common::ids::InodeId;
use tokio::time::Instant;

/// Places. So many that on a busy mount few hold a note about another inode.
const PLACES: usize = 1 << 16;
/// An answer has taken effect by then.
pub(super) const TAKES_EFFECT_WITHIN: Duration = Duration::from_millis(250);
/// Bits of a note that hold its time in milliseconds; the others say which inode it is about.
const TIME_BITS: u32 = 24;

/// The notes.
#[derive(Debug)]
pub(super) struct RecentReplies {
    start: Instant,
    notes: Box<[AtomicU64]>,
}

impl Default for RecentReplies {
    fn default() -> Self {
        Self { start: Instant::now(), notes: (0..PLACES).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl RecentReplies {
    /// The kernel is about to get attributes with a TTL.
    pub(super) fn note(&self, inode: InodeId) {
        self.place(inode).store(about(inode) | self.now(), Ordering::SeqCst);
    }

    /// The kernel knew it, and has forgotten it.
    pub(super) fn forget(&self, inode: InodeId) {
        let place = self.place(inode);
        let note = place.load(Ordering::SeqCst);
        if note >> TIME_BITS == about(inode) >> TIME_BITS {
            // If there is a newer note by now, that one counts.
            let _ = place.compare_exchange(note, 0, Ordering::SeqCst, Ordering::SeqCst);
        }
    }

    /// For how long an answer of before may still take effect.
    pub(super) fn left(&self, inode: InodeId) -> Duration {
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

/// A note without its time.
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
