//! What collection keeps in memory for one leadership: batches of condemned blocks, blocks to condemn that the state does
//! not know of, and how much space each disk has given back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use cairn_common::block::BlockId;
use cairn_common::ids::{DiskId, Generation};
use cairn_common::protocol::block_gc::DiskSpace;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::condemned_batches::CondemnedBatches;

/// Most discarded blocks that are remembered: the inventory finds the others.
const DISCARDS_MAX: usize = 262_144;
/// The rate at which space comes back is taken over this time, from samples so far apart.
const RATE_SPAN: Duration = Duration::from_secs(10);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The memory of [`super::collector`].
#[derive(Default)]
pub(crate) struct Collection {
    pub(crate) batches: Mutex<CondemnedBatches>,
    /// Notified when blocks were condemned, which starts a generation.
    pub(crate) condemned: Notify,
    discarded: Mutex<BTreeSet<BlockId>>,
    space: Mutex<BTreeMap<DiskId, DiskSpace>>,
    /// Bytes given back until some moments of the last seconds.
    returned: Mutex<VecDeque<(Duration, u64)>>,
    /// When a newer table was last made for mounts that wait for one.
    renewed: Mutex<Option<Duration>>,
}

impl Collection {
    /// A mount has put these blocks and will never commit them.
    pub(crate) fn discard(&self, blocks: Vec<BlockId>) {
        let mut discarded = self.discarded.lock();
        let room = DISCARDS_MAX.saturating_sub(discarded.len());
        discarded.extend(blocks.into_iter().take(room));
    }

    /// Some of the discarded blocks, which are forgotten here.
    pub(crate) fn take_discarded(&self, limit: usize) -> Vec<BlockId> {
        let mut discarded = self.discarded.lock();
        std::iter::from_fn(|| discarded.pop_first()).take(limit).collect()
    }

    /// Generations whose blocks are being deleted.
    pub(crate) fn going(&self) -> BTreeSet<Generation> {
        self.batches.lock().going()
    }

    /// Whether a newer table may be made for a mount that waits for one: not if there is one that new.
    pub(crate) fn may_renew_table(&self, now: Duration, interval: Duration) -> bool {
        let mut renewed = self.renewed.lock();
        let is_due = renewed.is_none_or(|last| now >= last + interval);
        if is_due {
            *renewed = Some(now);
        }
        is_due
    }

    /// A chunk server says what blocks take on its disks.
    pub(crate) fn note_space(&self, space: Vec<DiskSpace>, now: Duration) {
        let total = {
            let mut known = self.space.lock();
            known.extend(space.into_iter().map(|disk| (disk.disk, disk)));
            known.values().map(|disk| disk.returned_bytes).sum()
        };
        let mut returned = self.returned.lock();
        if returned.back().is_none_or(|(last, _)| now >= *last + SAMPLE_INTERVAL) {
            returned.push_back((now, total));
        }
        while returned.front().is_some_and(|(first, _)| now > *first + RATE_SPAN) {
            returned.pop_front();
        }
    }

    /// Bytes that the disks have given back a second, lately.
    pub(crate) fn returned_per_second(&self) -> u64 {
        let returned = self.returned.lock();
        let (Some((first, before)), Some((last, after))) = (returned.front(), returned.back()) else { return 0 };
        // A server that has started again counts from 0.
        let (span, bytes) = (last.saturating_sub(*first).as_secs_f64(), after.saturating_sub(*before));
        if span > 0.0 { (bytes as f64 / span) as u64 } else { 0 }
    }

    /// What blocks take on each disk that has said so.
    pub(crate) fn space(&self) -> Vec<DiskSpace> {
        self.space.lock().values().copied().collect()
    }
}
