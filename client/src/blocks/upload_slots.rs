//! Limits the number of concurrent block uploads and measures their throughput. When another client needs a file, that
//! client must wait until all buffered data of the file is stored. A client therefore buffers only as much data as it
//! can upload in a few seconds.

use std::time::Duration;

use parking_lot::Mutex;

use crate::cluster::permits::{Permits, Taken};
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
/// Slots are added only while an upload takes less than this. On a slow link, more uploads would only delay each other.
const QUICK_UPLOAD: Duration = Duration::from_millis(500);
/// The uploads of full blocks may hold half of the buffers, so that applications can fill the other half meanwhile.
const BUFFERED_BYTES_PER_SLOT: u64 = 8 << 20;
/// With more slots, one client could stage more blocks than three chunk servers keep in memory.
const MAX_SLOTS: u64 = 128;

/// Returns the number of slots to which `count` slots can grow if `most_bytes` may be buffered.
pub(crate) fn most_slots(count: usize, most_bytes: u64) -> usize {
    count.max((most_bytes / BUFFERED_BYTES_PER_SLOT).min(MAX_SLOTS) as usize)
}

/// Limits the number of concurrent block uploads. Small blocks have a limit of their own, so that a small synced write
/// does not wait behind a large write.
#[derive(Debug)]
pub struct UploadSlots {
    small: Permits,
    large: Permits,
    /// The initial and lowest number of slots for large blocks.
    count: usize,
    most_bytes: u64,
    /// The combined throughput of all uploads, in bytes per second.
    rate: Mutex<Option<f64>>,
}

impl UploadSlots {
    /// Creates `count` slots, and limits buffered data to at most `most_bytes`.
    pub fn new(count: usize, most_bytes: u64) -> Self {
        let (small, large) = (Permits::new(count * SMALL_PER_SLOT), Permits::new(count));
        Self { small, large, count, most_bytes, rate: Mutex::default() }
    }

    /// Returns the number of bytes that may be buffered.
    pub fn buffered_bytes_max(&self) -> u64 {
        let drained = self.rate.lock().map(|rate| (rate * DRAIN_TIME.as_secs_f64()) as u64);
        drained.map_or(FIRST_BYTES, |drained| drained.max(LEAST_BYTES)).min(self.most_bytes)
    }

    /// Waits until the limit on concurrent uploads allows a block of this size to be uploaded.
    pub(super) async fn take(&self, bytes: usize) -> Taken<'_> {
        let slots = if bytes <= SMALL_BLOCK_BYTES { &self.small } else { &self.large };
        slots.take(1).await
    }

    /// Updates the measured throughput and the number of slots after a block has been stored. The slot of that upload
    /// counts among those in use.
    pub(super) fn stored(&self, _slot: &Taken<'_>, bytes: usize, took: Duration) {
        if bytes < MIN_SAMPLE_BYTES {
            return;
        }
        let at_once = self.large.in_use().max(1);
        self.large.change_limit(|slots| {
            let wanted = if took < QUICK_UPLOAD { slots + usize::from(at_once >= slots) } else { slots - 1 };
            wanted.clamp(self.count, most_slots(self.count, self.most_bytes))
        });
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
        slots.stored(&places[0], 4 << 20, Duration::from_secs(2));
        assert_eq!(slots.buffered_bytes_max(), 24 << 20);
        (0..30).for_each(|_| slots.stored(&places[0], 4 << 20, Duration::from_secs(60)));
        assert_eq!(slots.buffered_bytes_max(), LEAST_BYTES);
        (0..30).for_each(|_| slots.stored(&places[0], 4 << 20, Duration::from_millis(50)));
        slots.stored(&places[0], 4096, Duration::from_secs(9));
        assert_eq!(slots.buffered_bytes_max(), 64 << 20);
        assert_eq!(UploadSlots::new(8, 1000).buffered_bytes_max(), 1000);
    }

    #[test]
    fn slots_grow_with_the_buffers_only_while_all_are_used_and_uploads_are_quick() {
        for (mib, most) in [(8, 8), (64, 8), (72, 9), (256, 32), (1024, 128), (4096, 128)] {
            let slots = UploadSlots::new(8, mib << 20);
            let take_all = || std::iter::from_fn(|| slots.take(4 << 20).now_or_never()).collect::<Vec<_>>();
            slots.stored(&slots.take(4 << 20).now_or_never().expect("a free slot"), 4 << 20, Duration::ZERO);
            assert_eq!(take_all().len(), 8);
            for (millis, expected) in [(500, 8), (499, most), (500, 8)] {
                for _ in 0..200 {
                    let running = take_all();
                    slots.stored(&running[0], 4 << 20, Duration::from_millis(millis));
                }
                assert_eq!(take_all().len(), expected, "{mib} MiB, {millis} ms");
            }
        }
    }
}
