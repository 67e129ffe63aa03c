//! Limits the number of concurrent block uploads and measures their throughput. When another client needs a file, that
//! client must wait until all buffered data of the file is stored. A client therefore buffers only as much data as it
//! can upload in a few seconds.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::cluster::put_queue::SMALL_BLOCK_BYTES;

/// The time within which all buffered data should be stored.
const DRAIN_TIME: Duration = Duration::from_secs(3);
/// The limit on buffered data, in bytes, that applies until the throughput has been measured.
const FIRST_BYTES: u64 = 16 << 20;
/// The lowest buffer limit in bytes, which covers one block and its memory overhead.
const LEAST_BYTES: u64 = 5 << 20;
/// The minimum size of a block that is used to measure throughput. The upload time of a smaller block depends on disk
/// syncs, so it says little about the bandwidth.
const MIN_SAMPLE_BYTES: usize = 1 << 20;
/// The number of concurrent uploads of small blocks for each upload slot. With a round-trip time of 20 ms, eight
/// concurrent uploads store only 400 blocks per second. That rate is too low for a source tree, which has thousands of
/// small blocks.
const SMALL_PER_SLOT: usize = 4;

/// Limits the number of concurrent block uploads. Small blocks have a limit of their own, so that a small synced write
/// does not wait behind a large write.
#[derive(Debug)]
pub struct UploadSlots {
    small: Semaphore,
    large: Semaphore,
    /// The maximum number of concurrent uploads of large blocks.
    count: usize,
    most_bytes: u64,
    /// The combined throughput of all uploads, in bytes per second.
    rate: Mutex<Option<f64>>,
}

impl UploadSlots {
    /// Creates `count` slots, and limits buffered data to at most `most_bytes`.
    pub fn new(count: usize, most_bytes: u64) -> Self {
        let (small, large) = (Semaphore::new(count * SMALL_PER_SLOT), Semaphore::new(count));
        Self { small, large, count, most_bytes, rate: Mutex::default() }
    }

    /// Returns the number of bytes that may be buffered.
    pub fn buffered_bytes_max(&self) -> u64 {
        let drained = self.rate.lock().map(|rate| (rate * DRAIN_TIME.as_secs_f64()) as u64);
        drained.map_or(FIRST_BYTES, |drained| drained.max(LEAST_BYTES)).min(self.most_bytes)
    }

    /// Waits until the limit on concurrent uploads allows a block of this size to be uploaded. In practice the result
    /// is never `None`. If it were, the only effect would be that the upload bypasses the limit.
    pub(super) async fn take(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        let slots = if bytes <= SMALL_BLOCK_BYTES { &self.small } else { &self.large };
        slots.acquire().await.ok()
    }

    /// Updates the measured throughput after a block has been stored. The caller must still hold the permit that `take`
    /// returned.
    pub(super) fn stored(&self, bytes: usize, took: Duration) {
        if bytes < MIN_SAMPLE_BYTES {
            return;
        }
        let at_once = self.count.saturating_sub(self.large.available_permits()).max(1);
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
        assert_eq!([SMALL_BLOCK_BYTES, SMALL_BLOCK_BYTES + 1, 4 << 20].map(at_once), [32, 8, 8]);
    }

    #[tokio::test]
    async fn only_a_small_block_is_uploaded_while_large_blocks_fill_the_slots() {
        let slots = UploadSlots::new(1, 64 << 20);
        let _running = slots.take(4 << 20).await;
        let starts = |bytes| slots.take(bytes).now_or_never().is_some();
        assert_eq!([SMALL_BLOCK_BYTES, SMALL_BLOCK_BYTES + 1].map(starts), [true, false]);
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
