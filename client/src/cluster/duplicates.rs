//! Decides when the client sends a probe before it uploads a block. A probe asks the block's owners whether they
//! already have the block. A probe costs a round trip and is worthwhile only for duplicate data. The client therefore
//! normally probes for one block in sixteen. As long as the probes find duplicates, the client probes for every block.

use std::sync::atomic::{AtomicU32, Ordering};

/// The minimum block size for a probe, in bytes. Sending a smaller block takes no longer than probing for it.
const MIN_PROBED_BYTES: usize = 64 << 10;
/// While no duplicates are being found, the client probes once per this many blocks.
const PROBE_EVERY: u32 = 16;
/// The number of consecutive unsuccessful probes after which the client stops probing for every block.
const MAX_MISSES: u32 = 8;

/// The results of recent probes.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    blocks: AtomicU32,
    /// A countdown of unsuccessful probes. When it reaches zero, the client stops probing for every block.
    misses_left: AtomicU32,
}

impl Duplicates {
    /// Returns whether the client should probe for a block of the given size.
    pub(super) fn are_likely(&self, bytes: usize) -> bool {
        bytes >= MIN_PROBED_BYTES
            && (self.misses_left.load(Ordering::Relaxed) > 0
                || self.blocks.fetch_add(1, Ordering::Relaxed).is_multiple_of(PROBE_EVERY))
    }

    /// Records whether a probe found the block on an owner.
    pub(super) fn answered(&self, found: bool) {
        if found {
            self.misses_left.store(MAX_MISSES, Ordering::Relaxed);
        } else {
            // Two concurrent updates may count as one, which is harmless.
            let left = self.misses_left.load(Ordering::Relaxed).saturating_sub(1);
            self.misses_left.store(left, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_asks_while_that_finds_blocks() {
        let duplicates = Duplicates::default();
        let asked = |count: u32| (0..count).filter(|_| duplicates.are_likely(4 << 20)).count();
        assert_eq!(asked(160), 10, "one in sixteen");
        duplicates.answered(true);
        assert_eq!(asked(100), 100);
        (0..MAX_MISSES).for_each(|_| duplicates.answered(false));
        assert_eq!(asked(160), 10);
        assert!(!(0..100).any(|_| duplicates.are_likely(4096)), "sending is as cheap");
    }
}
