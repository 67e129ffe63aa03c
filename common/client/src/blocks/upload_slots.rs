//! Limits the number of concurrent block uploads and measures their throughput. When another client needs a file, that
//! client must wait until all buffered data of the file is stored. A client therefore buffers only as much data as it
//! can upload in a few seconds.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The time within which all buffered data should be stored.
const DRAIN_TIME: Duration = Duration::from_secs(3);
/// The limit on buffered data, in bytes, that applies until the throughput has been measured.
const FIRST_BYTES: u64 = 16 << 20;
/// The lowest buffer limit in bytes, which covers one block and its memory overhead.
const LEAST_BYTES: u64 = 5 << 20;
/// The minimum size of a block that is used to measure throughput. The upload time of a smaller block depends on disk
/// syncs, so it says little about the bandwidth.
const MIN_SAMPLE_BYTES: usize = 1 << 20;
/// The maximum size of a small block. Several small blocks share one upload slot, because latency rather than bandwidth
/// limits their uploads. With a round-trip time of 20 ms, eight concurrent uploads store only 400 blocks per second.
/// That rate is too low for a source tree, which has thousands of small blocks.
const SMALL_BYTES: usize = 128 << 10;
/// The number of small blocks that can share one upload slot.
const SMALL_IN_PLACE: u32 = 4;

/// Limits the number of concurrent block uploads. Each running upload occupies a slot or a part of a slot.
#[derive(Debug)]
pub struct UploadSlots {
    /// The free upload capacity. Both this field and `count` are measured in uploads of small blocks.
    free: Semaphore,
    count: usize,
    most_bytes: u64,
    /// The combined throughput of all uploads, in bytes per second.
    rate: Mutex<Option<f64>>,
}

impl UploadSlots {
    /// Creates `count` slots, and limits buffered data to at most `most_bytes`.
    pub fn new(count: usize, most_bytes: u64) -> Self {
        let count = count * SMALL_IN_PLACE as usize;
        Self { free: Semaphore::new(count), count, most_bytes, rate: Mutex::default() }
    }

    /// Returns the number of bytes that may be buffered.
    pub fn buffered_bytes_max(&self) -> u64 {
        let drained = self.rate.lock().map(|rate| (rate * DRAIN_TIME.as_secs_f64()) as u64);
        drained.map_or(FIRST_BYTES, |drained| drained.max(LEAST_BYTES)).min(self.most_bytes)
    }

    /// Waits until the limit on concurrent uploads allows a block of this size to be uploaded. In practice the result
    /// is never `None`. If it were, the only effect would be that the upload bypasses the limit.
    pub(super) async fn take(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.free.acquire_many(if bytes <= SMALL_BYTES { 1 } else { SMALL_IN_PLACE }).await.ok()
    }

    /// Updates the measured throughput after a block has been stored. The caller must still hold the permit that `take`
    /// returned.
    pub(super) fn stored(&self, bytes: usize, took: Duration) {
        if bytes < MIN_SAMPLE_BYTES {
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
        // Four blocks of 4 MiB are stored in 2 s.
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
