//! Blocks on their way to chunk servers, some at once, and how fast they get there. Another mount that wants a file waits
//! until all of it is stored: so a mount buffers no more than its link drains in a few seconds.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// What is buffered is stored within this.
const DRAINS_WITHIN: Duration = Duration::from_secs(3);
/// Bytes that are buffered before it is known how fast the link is.
const FIRST_BYTES: u64 = 16 << 20;
/// Bytes that are always buffered: a block, and what it costs in memory.
const LEAST_BYTES: u64 = 5 << 20;
/// How fast smaller blocks are stored depends on the disks' syncs.
const TELLING_BYTES: usize = 1 << 20;
/// Blocks up to this size share a place. They wait for a round trip, not for the link: eight at once are 400 a second over
/// 20 ms, and a source tree has thousands.
const SMALL_BYTES: usize = 128 << 10;
/// So many of them.
const SMALL_IN_PLACE: u32 = 4;

/// The places of blocks that are on their way.
#[derive(Debug)]
pub struct UploadSlots {
    /// Counts in small blocks, as does `count`.
    free: Semaphore,
    count: usize,
    most_bytes: u64,
    /// Bytes a second, of all together.
    rate: Mutex<Option<f64>>,
}

impl UploadSlots {
    /// So many at once, and at most so many bytes buffered.
    pub fn new(count: usize, most_bytes: u64) -> Self {
        let count = count * SMALL_IN_PLACE as usize;
        Self { free: Semaphore::new(count), count, most_bytes, rate: Mutex::default() }
    }

    /// Bytes that may be buffered.
    pub fn buffered_bytes_max(&self) -> u64 {
        let drained = self.rate.lock().map(|rate| (rate * DRAINS_WITHIN.as_secs_f64()) as u64);
        drained.map_or(FIRST_BYTES, |drained| drained.max(LEAST_BYTES)).min(self.most_bytes)
    }

    /// Waits for a place for a block of this size. None is never answered: then an upload is only less orderly.
    pub(super) async fn take(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.free.acquire_many(if bytes <= SMALL_BYTES { 1 } else { SMALL_IN_PLACE }).await.ok()
    }

    /// A block was stored, by somebody who still has a place.
    pub(super) fn stored(&self, bytes: usize, took: Duration) {
        if bytes < TELLING_BYTES {
            return;
        }
        let at_once = (self.count.saturating_sub(self.free.available_permits()) / SMALL_IN_PLACE as usize).max(1);
        let now = bytes as f64 * at_once as f64 / took.as_secs_f64().max(1e-3);
        let mut rate = self.rate.lock();
        *rate = Some(rate.map_or(now, |before| (3.0 * before + now) / 4.0));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn more_small_blocks_than_large_ones_are_on_their_way() {
        let slots = UploadSlots::new(8, 64 << 20);
        let at_once = |bytes| std::iter::from_fn(|| slots.take(bytes).now_or_never()).collect::<Vec<_>>().len();
        assert_eq!([SMALL_BYTES, SMALL_BYTES + 1, 4 << 20].map(at_once), [32, 8, 8]);
    }

    #[tokio::test]
    async fn a_thin_link_lets_less_be_buffered() {
        let slots = UploadSlots::new(8, 64 << 20);
        assert_eq!(slots.buffered_bytes_max(), FIRST_BYTES);
        let mut places = Vec::new();
        for _ in 0..4 {
            places.push(slots.take(4 << 20).await);
        }
        // 4 blocks of 4 MiB in 2 s.
        slots.stored(4 << 20, Duration::from_secs(2));
        assert_eq!(slots.buffered_bytes_max(), 24 << 20);
        (0..30).for_each(|_| slots.stored(4 << 20, Duration::from_secs(60)));
        assert_eq!(slots.buffered_bytes_max(), LEAST_BYTES);
        (0..30).for_each(|_| slots.stored(4 << 20, Duration::from_millis(50)));
        slots.stored(4096, Duration::from_secs(9));
        assert_eq!(slots.buffered_bytes_max(), 64 << 20);
        assert_eq!(UploadSlots::new(8, 1000).buffered_bytes_max(), 1000);
    }
}
