//! Decides when to hedge a read, that is, to ask a second server while the first server may still respond. Hedging
//! keeps a hanging server from delaying reads for long. However, a low-bandwidth link cannot carry all data twice, so a
//! budget limits the number of bytes in hedged reads.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// The number of bytes that must be read to earn one byte of hedging budget.
const SHARE: i64 = 20;
/// The initial and the maximum hedging budget, in bytes.
const BUDGET_BYTES: (i64, i64) = (1 << 20, 16 << 20);
/// A response counts as slow if it takes this many times as long as an average response of the same size.
const SLOW: u32 = 3;
/// The minimum size of a response that is used to estimate throughput.
const MIN_SAMPLE_BYTES: u64 = 64 << 10;

/// The hedging budget and the throughput estimate, both derived from earlier reads.
#[derive(Debug)]
pub(super) struct Hedges {
    /// The remaining hedging budget, in bytes.
    room: AtomicI64,
    /// The average time to read 1 KiB, in nanoseconds.
    pace: AtomicU64,
}

impl Default for Hedges {
    fn default() -> Self {
        Self { room: AtomicI64::new(BUDGET_BYTES.0), pace: AtomicU64::new(0) }
    }
}

impl Hedges {
    /// Returns how long to wait for a read of `bytes` bytes before hedging it. The result is at least `least`.
    pub(super) fn time_limit(&self, least: Duration, bytes: u32) -> Duration {
        let usual = Duration::from_nanos(self.pace.load(Ordering::Relaxed) * (u64::from(bytes) >> 10));
        least.max(usual * SLOW)
    }

    /// Records that a read of `bytes` bytes completed in the given time.
    pub(super) fn answered(&self, bytes: u64, took: Duration) {
        let _ = self.room.try_update(Ordering::Relaxed, Ordering::Relaxed, |room| {
            Some((room + bytes as i64 / SHARE).min(BUDGET_BYTES.1))
        });
        if bytes >= MIN_SAMPLE_BYTES {
            // The cast cannot overflow for durations below 584 years.
            let now = took.as_nanos() as u64 / (bytes >> 10);
            // One of two concurrent updates may be lost, which is harmless.
            let before = self.pace.load(Ordering::Relaxed);
            self.pace.store(if before == 0 { now } else { (7 * before + now) / 8 }, Ordering::Relaxed);
        }
    }

    /// Deducts `bytes` from the hedging budget. Returns false, and deducts nothing, if the budget is too small.
    pub(super) fn take(&self, bytes: u32) -> bool {
        let take = |room: i64| (room >= i64::from(bytes)).then(|| room - i64::from(bytes));
        self.room.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: u32 = 4 << 20;

    #[test]
    fn slow_is_what_takes_longer_than_others_did() {
        let (hedges, least) = (Hedges::default(), Duration::from_millis(100));
        assert_eq!(hedges.time_limit(least, BLOCK), least);
        // This corresponds to 20 Mbit/s.
        (0..50).for_each(|_| hedges.answered(u64::from(BLOCK), Duration::from_millis(1700)));
        let time_limit = hedges.time_limit(least, BLOCK);
        assert!((5000..5200).contains(&time_limit.as_millis()), "{time_limit:?}");
        assert_eq!(hedges.time_limit(least, 4096), least);
    }

    #[test]
    fn a_twentieth_is_asked_for_twice() {
        let hedges = Hedges::default();
        let mut twice = 0;
        for _ in 0..1000 {
            hedges.answered(u64::from(BLOCK), Duration::from_millis(10));
            twice += u32::from(hedges.take(BLOCK));
        }
        assert_eq!(twice, 50);
    }
}
