//! Decides which disks the inventory compares. The inventory visits the disks in the order of their IDs, and returns to
//! the first disk after the last. A new leader continues at the position that the previous leader has stored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{ChunkNodeId, DiskId};

use crate::leader::replication::chunk_server_registry::Server;
use crate::namespace::inventory_position::InventoryPosition;

/// The number of disks that are compared at the same time.
const DISKS_AT_ONCE: usize = 4;
/// A chunk server that was unresponsive for this long may have missed deletes.
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The comparison of one disk.
pub(super) struct Comparison {
    pub(super) disk: DiskId,
    pub(super) address: SocketAddr,
    /// The block after which the next page begins.
    pub(super) after: Option<BlockId>,
    /// The number of missing blocks that were added to the repair queue.
    pub(super) missed: usize,
    /// Whether this leader has seen all earlier pages, and has queued all their missing blocks.
    pub(super) is_complete: bool,
    /// Whether the disk is compared ahead of its turn, because its server is back after an outage or a restart.
    is_early: bool,
}

/// The comparisons that are running, and those that are due.
pub(super) struct Schedule {
    /// The running comparisons, oldest first.
    pub(super) running: Vec<Comparison>,
    /// The position at which the search for the next disk begins.
    next: InventoryPosition,
    /// The earliest time of each disk's next comparison. A disk without an entry is due immediately.
    due: BTreeMap<DiskId, Duration>,
    /// The disks whose servers have been unresponsive or have restarted since the last comparison began.
    absent: BTreeSet<DiskId>,
    /// The time of each server's last registration, at the last search.
    registered: BTreeMap<ChunkNodeId, Option<Duration>>,
}

impl Schedule {
    pub(super) fn starting_at(next: InventoryPosition) -> Self {
        Self { running: Vec::new(), next, due: BTreeMap::new(), absent: BTreeSet::new(), registered: BTreeMap::new() }
    }

    /// Returns the position at which another leader can continue without skipping anything.
    pub(super) fn position(&self) -> InventoryPosition {
        let oldest = self.running.iter().find(|comparison| !comparison.is_early);
        oldest.map_or(self.next, |oldest| InventoryPosition { disk: oldest.disk, after: oldest.after })
    }

    /// Starts comparing the disks that are due. If a server is back after an outage, its disks are compared ahead of
    /// their turn. At most half of the `DISKS_AT_ONCE` comparisons may start early in this way, so that a server with
    /// repeated outages cannot keep the other disks waiting.
    pub(super) fn start_due(&mut self, servers: &[Server], now: Duration) {
        let mut ready: BTreeMap<DiskId, SocketAddr> = BTreeMap::new();
        for server in servers {
            // A starting server cannot notice the loss of blocks that its index did not list yet.
            let before = self.registered.insert(server.record.node, server.registered);
            if server.silence(now) > SERVER_TIMEOUT || before.is_some_and(|before| before != server.registered) {
                self.absent.extend(server.record.disks.iter().map(|(disk, _, _)| *disk));
            } else if server.seen.is_some() {
                let working = server.reports.iter().filter(|report| report.failure.is_none());
                ready.extend(working.map(|report| (report.disk, server.record.address)));
            }
        }
        ready.retain(|disk, _| self.absent.contains(disk) || self.due.get(disk).is_none_or(|due| now >= *due));
        self.start(ready);
    }

    fn start(&mut self, mut ready: BTreeMap<DiskId, SocketAddr>) {
        ready.retain(|disk, _| self.running.iter().all(|comparison| comparison.disk != *disk));
        while self.running.len() < DISKS_AT_ONCE {
            let may_be_early = self.running.iter().filter(|comparison| comparison.is_early).count() < DISKS_AT_ONCE / 2;
            let early = ready.iter().find(|(disk, _)| may_be_early && self.absent.contains(disk));
            let in_turn = ready.range(self.next.disk..).chain(&ready).next();
            let Some((&disk, &address)) = early.or(in_turn) else { return };
            let (is_early, mut after) = (early.is_some(), None);
            if !is_early {
                after = self.next.after.filter(|_| self.next.disk == disk);
                self.next = InventoryPosition { disk: DiskId(disk.0.wrapping_add(1)), after: None };
            }
            ready.remove(&disk);
            self.absent.remove(&disk);
            self.running.push(Comparison { disk, address, after, missed: 0, is_complete: after.is_none(), is_early });
        }
    }

    /// Ends the comparison of a disk. The disk's next turn is at or after the time `due`.
    pub(super) fn end(&mut self, disk: DiskId, due: Duration) {
        self.running.retain(|comparison| comparison.disk != disk);
        self.due.insert(disk, due);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers the disks 1 to 9, and returns the running disks and the position.
    fn start(schedule: &mut Schedule) -> (Vec<u32>, u32) {
        schedule.start((1..=9).map(|disk| (DiskId(disk), ([127, 0, 0, 1], 1).into())).collect());
        (schedule.running.iter().map(|comparison| comparison.disk.0).collect(), schedule.position().disk.0)
    }

    #[test]
    fn the_position_stays_at_the_oldest_unfinished_disk() {
        let mut schedule = Schedule::starting_at(InventoryPosition { disk: DiskId(8), after: None });
        assert_eq!(start(&mut schedule), (vec![8, 9, 1, 2], 8));
        schedule.end(DiskId(9), Duration::ZERO);
        assert_eq!(start(&mut schedule), (vec![8, 1, 2, 3], 8));
        schedule.end(DiskId(8), Duration::ZERO);
        assert_eq!(start(&mut schedule), (vec![1, 2, 3, 4], 1));
    }

    #[test]
    fn returned_disks_come_first_without_stopping_the_round() {
        let mut schedule = Schedule::starting_at(InventoryPosition::default());
        schedule.absent.extend([6, 7, 8].map(DiskId));
        assert_eq!(start(&mut schedule), (vec![6, 7, 1, 2], 1));
        [6, 1].into_iter().for_each(|disk| schedule.end(DiskId(disk), Duration::ZERO));
        assert_eq!(start(&mut schedule), (vec![7, 2, 8, 3], 2));
    }
}
