//! The in-memory state of block garbage collection for one leader's term. The state consists of the batches of
//! condemned blocks (blocks marked for deletion), the blocks that were stored but will never be committed, and the
//! space that each disk has reclaimed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::protocol::block_gc::DiskSpace;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::condemned_batches::CondemnedBatches;
use crate::leader::replication::chunk_server_registry::Server;

/// The maximum number of discarded blocks that are kept in memory. A discarded block is a block that a client has
/// stored but will never commit. Blocks beyond this limit are found later by the periodic inventory of the disks.
const DISCARDS_MAX: usize = 262_144;
/// The window over which the rate of reclaimed space is averaged, and the interval between samples.
const RATE_SPAN: Duration = Duration::from_secs(10);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The in-memory state of [`super::collector`].
#[derive(Default)]
pub(crate) struct Collection {
    pub(crate) batches: Mutex<CondemnedBatches>,
    /// Signals that blocks were condemned (marked for deletion), which increments the generation counter of garbage
    /// collection.
    pub(crate) condemned: Notify,
    /// Whether the trash is yielding its space, so that the extents of expired files must not wait.
    pub(crate) is_urgent: AtomicBool,
    discarded: Mutex<BTreeSet<BlockId>>,
    space: Mutex<BTreeMap<DiskId, DiskSpace>>,
    /// Recent samples of the total number of reclaimed bytes, each with its time.
    returned: Mutex<VecDeque<(Duration, u64)>>,
}

impl Collection {
    /// Records blocks that a client has stored and will never commit.
    pub(crate) fn discard(&self, blocks: Vec<BlockId>) {
        let mut discarded = self.discarded.lock();
        let free_slots = DISCARDS_MAX.saturating_sub(discarded.len());
        discarded.extend(blocks.into_iter().take(free_slots));
    }

    /// Removes and returns at most `limit` discarded blocks.
    pub(crate) fn take_discarded(&self, limit: usize) -> Vec<BlockId> {
        let mut discarded = self.discarded.lock();
        std::iter::from_fn(|| discarded.pop_first()).take(limit).collect()
    }

    /// Returns the batches of blocks that are being deleted. Each batch is identified by its generation number.
    pub(crate) fn deleting(&self) -> BTreeSet<Generation> {
        self.batches.lock().deleting()
    }

    /// Records a chunk server's report of the space that blocks use on its disks.
    pub(crate) fn note_space(&self, space: Vec<DiskSpace>, now: Duration) {
        let mut known = self.space.lock();
        known.extend(space.into_iter().map(|disk| (disk.disk, disk)));
        let mut returned = self.returned.lock();
        if returned.back().is_none_or(|(last, _)| now >= *last + SAMPLE_INTERVAL) {
            returned.push_back((now, known.values().map(|disk| disk.returned_bytes).sum()));
        }
        while returned.front().is_some_and(|(first, _)| now > *first + RATE_SPAN) {
            returned.pop_front();
        }
    }

    /// Returns the number of bytes per second that the disks have reclaimed during the last `RATE_SPAN`.
    pub(crate) fn returned_per_second(&self) -> u64 {
        let returned = self.returned.lock();
        let (Some((first, before)), Some((last, after))) = (returned.front(), returned.back()) else { return 0 };
        // A restarted server counts from 0 again, so the total can decrease.
        let (span, bytes) = (last.saturating_sub(*first).as_secs_f64(), after.saturating_sub(*before));
        if span > 0.0 { (bytes as f64 / span) as u64 } else { 0 }
    }

    /// Returns the space that blocks use on each disk that has reported it.
    pub(crate) fn space(&self) -> Vec<DiskSpace> {
        self.space.lock().values().copied().collect()
    }

    /// Like [`Self::space`], but omits the last reports of disks that have since failed or been removed.
    pub(crate) fn space_of_working_disks(&self, servers: &[Server]) -> Vec<DiskSpace> {
        let space = self.space.lock();
        let working = servers.iter().flat_map(|server| server.reports.iter()).filter(|disk| disk.failure.is_none());
        working.filter_map(|report| space.get(&report.disk).copied()).collect()
    }
}
