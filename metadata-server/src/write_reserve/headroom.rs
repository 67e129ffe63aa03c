//! Decides how much the metadata may still grow, from the free space that the voters have above their floor.

/// The disk space that one byte of the Raft log may take: once in the log, and twice in the state with its indexes.
const BYTES_PER_LOG_BYTE: u64 = 3;
/// The disk space for the operations that one client may have logged under its delegations.
const SESSION_BYTES: u64 = 4 << 20;
/// What the logs and compactions take for a moment while clients write at full speed, which only buffering allows.
const BURST_BYTES: u64 = 40 << 20;
/// Clients may buffer this fraction of the space above the margin. The data of small files is stored in the metadata.
const BUFFER_DIVISOR: u64 = 4;

/// What the leader admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Everything.
    Ample,
    /// Clients get no exclusive leases, so that they acknowledge nothing that is not stored.
    Low,
    /// Changes that add data are refused too.
    Full,
}

/// The disk of a working voter, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterDisk {
    /// The free space.
    pub free: u64,
    /// The free space that the server needs.
    pub floor: u64,
}

impl VoterDisk {
    /// Stands for a voter that has not reported its disk, which must not stop the cluster.
    pub const UNKNOWN: Self = Self { free: u64::MAX, floor: 0 };

    fn above_floor(&self) -> u64 {
        self.free.saturating_sub(self.floor)
    }
}

/// The space that is left for the metadata.
#[derive(Debug, Default)]
pub struct Headroom {
    /// The disk with which the working voters above the floor would stop being a majority.
    deciding: Option<VoterDisk>,
    /// The size of the entries that had been applied when the disks were measured.
    measured_at: u64,
    /// The space above the floor that is kept for what clients have acknowledged when they lose their leases.
    margin: u64,
    is_full: bool,
}

impl Headroom {
    /// Records a measurement of the working voters, which began after `applied` bytes of entries. If they are no majority
    /// of all `voters`, nothing changes, because an outage is no lack of space.
    pub fn measured(&mut self, mut working: Vec<VoterDisk>, voters: usize, sessions: usize, applied: u64) {
        working.sort_unstable_by_key(|disk| std::cmp::Reverse((disk.above_floor(), disk.free)));
        let Some(&disk) = working.get(voters / 2) else { return };
        // The free space varies with every compaction, so the refusals end only somewhat above the floor.
        self.is_full = disk.above_floor() <= if self.is_full { disk.floor / 4 } else { 0 };
        self.margin = (BURST_BYTES + SESSION_BYTES * sessions as u64).min(4 * disk.floor);
        (self.deciding, self.measured_at) = ((disk != VoterDisk::UNKNOWN).then_some(disk), applied);
    }

    /// Returns the level after `applied` bytes of entries. Writers can fill a small disk between two measurements.
    pub fn level(&mut self, applied: u64) -> Level {
        let Some(available) = self.available() else { return Level::Ample };
        let left =
            available.saturating_sub(applied.saturating_sub(self.measured_at).saturating_mul(BYTES_PER_LOG_BYTE));
        self.is_full = left == 0;
        match left {
            0 => Level::Full,
            left if left <= self.margin => Level::Low,
            _ => Level::Ample,
        }
    }

    /// Returns the bytes above the floor at the last measurement, or 0 while changes are refused.
    pub fn available(&self) -> Option<u64> {
        self.deciding.map(|disk| if self.is_full { 0 } else { disk.above_floor() })
    }

    /// Like [`Self::available`], if the voters that do not work counted too. These are the last known disks of `all`.
    pub fn available_with(&self, mut all: Vec<VoterDisk>) -> Option<u64> {
        all.sort_unstable_by_key(|disk| std::cmp::Reverse(disk.above_floor()));
        let disk = *all.get(all.len() / 2).filter(|disk| **disk != VoterDisk::UNKNOWN)?;
        Some(if self.is_full && disk.above_floor() <= disk.floor / 4 { 0 } else { disk.above_floor() })
    }

    /// Returns whether a majority of the voters had more than half of the floor free at the last measurement.
    pub fn has_half_of_floor(&self) -> bool {
        self.deciding.is_none_or(|disk| disk.free > disk.floor / 2)
    }

    /// Returns how many bytes all clients together may buffer, if the metadata limits that.
    pub fn buffer_limit(&self) -> Option<u64> {
        self.available().map(|available| available.saturating_sub(self.margin) / BUFFER_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use super::Level::{Ample, Full, Low};
    use super::*;

    /// Records the free MiB of the working voters, whose floor is 20 MiB.
    fn measure(headroom: &mut Headroom, free: &[u64], voters: usize, sessions: usize) -> Level {
        let disks = free.iter().map(|free| VoterDisk { free: free << 20, floor: 20 << 20 });
        headroom.measured(disks.collect(), voters, sessions, 0);
        headroom.level(0)
    }

    fn level(free: &[u64], voters: usize) -> Level {
        measure(&mut Headroom::default(), free, voters, 1)
    }

    #[test]
    fn the_majority_of_all_voters_decides() {
        assert_eq!([20, 21, 64, 65].map(|free| level(&[0, free, 900], 3)), [Full, Low, Low, Ample]);
        assert_eq!(level(&[0, 900], 3), Full, "a voter that is down has no room");
        assert_eq!([level(&[0, 0, 99, 99, 99], 5), level(&[0, 0, 99, 99], 4), level(&[0], 1)], [Ample, Full, Full]);
    }

    #[test]
    fn an_outage_and_an_unknown_disk_refuse_nothing() {
        assert_eq!(level(&[0], 3), Ample);
        let mut headroom = Headroom::default();
        headroom.measured(vec![VoterDisk { free: 0, floor: 1 }, VoterDisk::UNKNOWN, VoterDisk::UNKNOWN], 3, 1, 0);
        assert_eq!((headroom.level(u64::MAX), headroom.available(), headroom.buffer_limit()), (Ample, None, None));
    }

    #[test]
    fn a_voter_that_is_down_keeps_its_room_for_the_trash() {
        let mut headroom = Headroom::default();
        assert_eq!(measure(&mut headroom, &[0, 900], 3, 1), Full);
        let disk = |free: u64| VoterDisk { free: free << 20, floor: 20 << 20 };
        let with = |down| headroom.available_with(vec![disk(0), disk(900), down]).map(|bytes| bytes >> 20);
        assert_eq!([disk(800), disk(26), disk(25), VoterDisk::UNKNOWN].map(with), [780, 6, 0, 880].map(Some));
    }

    #[test]
    fn refusals_end_a_quarter_above_the_floor() {
        let mut headroom = Headroom::default();
        assert_eq!([25, 20, 25, 26].map(|free| measure(&mut headroom, &[free], 1, 1)), [Low, Full, Full, Low]);
    }

    #[test]
    fn entries_count_before_the_next_measurement() {
        let mut headroom = Headroom::default();
        measure(&mut headroom, &[80], 1, 1);
        assert_eq!([5, 6, 19, 20].map(|mib| headroom.level(mib << 20)), [Ample, Low, Low, Full]);
    }

    #[test]
    fn more_clients_stop_buffering_earlier() {
        let limit_mib = |sessions| {
            let mut headroom = Headroom::default();
            measure(&mut headroom, &[120], 1, sessions);
            headroom.buffer_limit().map(|bytes| bytes >> 20)
        };
        assert_eq!([1, 5, 10, 1000].map(limit_mib), [14, 10, 5, 5].map(Some));
    }
}
