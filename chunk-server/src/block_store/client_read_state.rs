//! What the reads of [`super::ClientReads`] know about one disk: its load, its speed, and whether records were erased.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use super::proof_tree::ProofTrees;

/// After this many consecutive reads have polled in vain, the disk counts as slow.
const SLOW_AFTER: u32 = 8;
/// On a slow disk, only one in this many reads polls.
const SLOW_POLL_INTERVAL: u32 = 64;

/// The state that the client reads of one disk share.
#[derive(Default)]
pub(super) struct ClientReadState {
    pub(super) trees: ProofTrees,
    /// The total size of the unfinished reads.
    pub(super) load_bytes: AtomicU64,
    /// The number of reads that had to wait for the disk since polling last succeeded.
    pub(super) slow_reads: AtomicU32,
    /// The number of calls of [`Self::will_erase`].
    pub(super) erasures: AtomicU64,
}

impl ClientReadState {
    /// Announces that records are about to be erased. The index must not reference them any more.
    pub(super) fn will_erase(&self) {
        self.erasures.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns whether a read whose data is being loaded should poll for it.
    pub(super) fn should_poll(&self) -> bool {
        let slow_reads = self.slow_reads.load(Ordering::Relaxed);
        slow_reads < SLOW_AFTER || slow_reads.is_multiple_of(SLOW_POLL_INTERVAL)
    }
}
