//! The space that disks have for background work. Each chunk server enforces its own floor. The leader reads the
//! reports only to skip writes that would be refused, and to lend space below the floor to work that frees space.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::{Transport, ask};
use cairn_proto::background_space::floor;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, PoolId};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::typed;
use futures::future::join_all;
use parking_lot::Mutex;

use super::chunk_server_registry::ChunkServerRegistry;
use super::obstacle::Obstacle;

/// The time in which a replaced block is normally deleted, and its disk reports that.
const LOAN_PERIOD: Duration = Duration::from_secs(4);
/// The longest wait for space to be reclaimed. A failed write frees nothing, and a restarted server counts from zero.
const LOAN_TIMEOUT: Duration = Duration::from_secs(40);
/// The most that a record adds to its data, in bytes.
const RECORD_OVERHEAD: u64 = 16 << 10;

/// What each disk has lent below its floor.
#[derive(Clone, Default)]
pub(crate) struct Loans(Arc<Mutex<BTreeMap<DiskId, Loan>>>);

#[derive(Clone, Copy)]
struct Loan {
    bytes: u64,
    /// The time at which `bytes` last grew.
    at: Duration,
    /// The disk's free bytes before the loan.
    free: u64,
    /// The bytes that all disks had reclaimed before the loan.
    reclaimed: u64,
}

impl Loans {
    /// Takes back a loan for which nothing was written.
    pub(crate) fn cancel(&self, disks: &[DiskId], bytes: u64) {
        let mut loans = self.0.lock();
        for disk in disks {
            loans.entry(*disk).and_modify(|loan| loan.bytes = loan.bytes.saturating_sub(bytes));
        }
        loans.retain(|_, loan| loan.bytes > 0);
    }
}

/// The space of the live disks during one step of a worker.
pub(crate) struct Headroom {
    disks: BTreeMap<DiskId, Space>,
    /// The bytes that all disks have reclaimed so far.
    reclaimed: u64,
    now: Duration,
}

struct Space {
    server: String,
    capacity: u64,
    /// The reported free bytes, less what this step will write.
    free: u64,
}

impl Headroom {
    /// Takes the last reports of the disks that were working within `timeout`.
    pub(crate) fn reported(registry: &ChunkServerRegistry, reclaimed: u64, timeout: Duration, now: Duration) -> Self {
        let (live, mut disks) = (registry.live_disks(timeout, now), BTreeMap::new());
        for server in registry.servers() {
            for report in server.reports.iter().filter(|report| live.contains(&report.disk)) {
                let (server, capacity) = (server.record.name.clone(), report.capacity_bytes);
                disks.insert(report.disk, Space { server, capacity, free: report.free_bytes });
            }
        }
        Self { disks, reclaimed, now }
    }

    pub(crate) fn is_live(&self, disk: DiskId) -> bool {
        self.disks.contains_key(&disk)
    }

    /// Returns the disks on which a block of the maximum size does not fit.
    pub(crate) fn exhausted(&self) -> BTreeSet<DiskId> {
        self.too_full_for(self.disks.keys().copied(), MAX_BLOCK_BYTES as u64).into_iter().collect()
    }

    /// Returns the disks that are within 2% of their floor, or within the smallest floor of it.
    pub(crate) fn running_short(&self) -> BTreeSet<DiskId> {
        let is_short = |space: &Space| space.free < floor(space.capacity) + floor(0).max(space.capacity / 50);
        self.disks.iter().filter(|(_, space)| is_short(space)).map(|(disk, _)| *disk).collect()
    }

    /// Returns the number of disks, if each of them has a fifth of its capacity free above its floor.
    pub(crate) fn disks_if_ample(&self) -> Option<usize> {
        let is_ample = |space: &Space| space.free >= floor(space.capacity) + space.capacity / 5;
        self.disks.values().all(is_ample).then_some(self.disks.len())
    }

    /// Returns those of the disks that this much data would take below their floor.
    pub(crate) fn too_full_for(&self, disks: impl IntoIterator<Item = DiskId>, bytes: u64) -> Vec<DiskId> {
        let is_too_full = |space: &Space| space.free < floor(space.capacity) + bytes + RECORD_OVERHEAD;
        disks.into_iter().filter(|disk| self.disks.get(disk).is_some_and(is_too_full)).collect()
    }

    /// Borrows space on all of the disks, or on none. A disk lends a third of its free space at a time, or half of it
    /// to a single block, so that applications keep the rest until the replaced blocks are deleted.
    pub(crate) fn borrow(&self, loans: &Loans, disks: &[DiskId], bytes: u64) -> Result<(), Obstacle> {
        let mut loans = loans.0.lock();
        let mut totals = Vec::new();
        for disk in disks {
            let free = self.disks.get(disk).map_or(0, |space| space.free);
            let loan = match loans.get(disk).filter(|loan| !self.is_settled(loan)) {
                None if bytes + RECORD_OVERHEAD > free / 2 => return Err(self.at_floor(*disk, false)),
                None => Loan { bytes, at: self.now, free, reclaimed: self.reclaimed },
                Some(loan) if loan.bytes + bytes > loan.free.min(free + loan.bytes) / 3 => return Err(Obstacle::Paced),
                Some(loan) => Loan { bytes: loan.bytes + bytes, at: self.now, ..*loan },
            };
            totals.push((*disk, loan));
        }
        loans.extend(totals);
        Ok(())
    }

    fn is_settled(&self, loan: &Loan) -> bool {
        // The loan counts plain bytes, so with compression, less may ever be reclaimed.
        self.now >= loan.at + if self.reclaimed > loan.reclaimed { LOAN_PERIOD } else { LOAN_TIMEOUT }
    }

    /// Notes that this step will write to the disks.
    pub(crate) fn take(&mut self, disks: &[DiskId], bytes: u64) {
        for disk in disks {
            self.disks.entry(*disk).and_modify(|space| space.free = space.free.saturating_sub(bytes));
        }
    }

    pub(crate) fn at_floor(&self, disk: DiskId, is_retained: bool) -> Obstacle {
        let server = self.disks.get(&disk).map_or("its server", |space| &space.server).to_owned();
        Obstacle::Floor { disk, server, is_retained }
    }
}

/// Tells the disks that they lend space to a block. A failure shows when the block is stored.
pub(crate) async fn announce_loans(
    transport: &dyn Transport,
    table: &PartitionTable,
    block: BlockId,
    disks: &[DiskId],
) {
    let located = disks.iter().filter_map(|disk| Some((*disk, table.disks.get(disk)?.address)));
    join_all(located.map(|(disk, address)| async move {
        ask(transport, address, LOAN_PERIOD, &typed!(ChunkRequest::LendSpace { block, disk })).await
    }))
    .await;
}

/// Returns how much of a block each of its owners stores, without compression.
pub(crate) fn part_bytes(pool: PoolId, block_bytes: u64) -> u64 {
    block_bytes.div_ceil(pool.code().map_or(1, |code| code.data().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const BOTH: [DiskId; 2] = [DiskId(0), DiskId(1)];

    fn with_free(capacity_mib: u64, free_mib: [u64; 2]) -> Headroom {
        let spaces = free_mib.map(|free| Space { server: "a".into(), capacity: capacity_mib * MIB, free: free * MIB });
        Headroom { disks: BOTH.into_iter().zip(spaces).collect(), reclaimed: 0, now: Duration::ZERO }
    }

    #[test]
    fn space_is_ample_while_a_quarter_of_every_disk_is_free() {
        assert_eq!([2499, 2500].map(|free| with_free(10_000, [free, 9000]).disks_if_ample()), [None, Some(2)]);
    }

    #[test]
    fn disks_run_short_before_they_are_exhausted() {
        assert_eq!(with_free(100, [20, 21]).exhausted(), [DiskId(0)].into());
        assert_eq!(with_free(100, [31, 32]).running_short(), [DiskId(0)].into());
        assert_eq!(with_free(10_000, [699, 700]).running_short(), [DiskId(0)].into());
    }

    #[test]
    fn a_disk_lends_a_third_at_a_time_or_half_to_one_block() {
        let (mut headroom, loans) = (with_free(100, [15, 9]), Loans::default());
        assert_eq!(headroom.borrow(&loans, &BOTH, 5 * MIB), Err(headroom.at_floor(DiskId(1), false)));
        assert_eq!(headroom.borrow(&Loans::default(), &BOTH, 4 * MIB), Ok(()));
        for _ in 0..3 {
            assert_eq!(headroom.borrow(&loans, &BOTH, MIB), Ok(()));
            headroom.take(&BOTH, MIB);
        }
        (headroom.now, headroom.reclaimed) = (LOAN_PERIOD / 2, MIB);
        assert_eq!(headroom.borrow(&loans, &BOTH, MIB), Err(Obstacle::Paced));
        assert_eq!(loans.0.lock()[&DiskId(0)].bytes, 3 * MIB, "a refusal costs the other disk nothing");
        headroom.now = LOAN_PERIOD;
        assert_eq!(headroom.borrow(&loans, &BOTH, 2 * MIB), Ok(()));
        loans.cancel(&BOTH, 2 * MIB);
        assert_eq!(headroom.borrow(&loans, &BOTH, 2 * MIB), Ok(()));
        headroom.now = LOAN_TIMEOUT;
        assert_eq!(headroom.borrow(&loans, &BOTH, MIB), Err(Obstacle::Paced), "nothing more was reclaimed");
        headroom.now += LOAN_PERIOD;
        assert_eq!(headroom.borrow(&loans, &BOTH, MIB), Ok(()));
    }
}
