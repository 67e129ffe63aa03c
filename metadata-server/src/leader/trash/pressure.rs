//! Decides how much of the trash must expire early. The disks report freed space only seconds later, so expiring until
//! they do would destroy the whole trash. The leader instead estimates the amount, and subtracts what it has released
//! recently. If that frees too little, as when files share some blocks, a further round follows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use cairn_proto::background_space::floor;
use cairn_proto::ids::DiskId;

/// The maximum number of entries.
const MAX_ENTRIES: u64 = 10_000_000;
/// The free space on the metadata disk that each entry requires, because a small file keeps its data there.
const ENTRY_BYTES: u64 = 4096;
/// The time in which a nearly full metadata disk returns the space of expired entries.
const ENTRY_ROUND: Duration = Duration::from_secs(2);
/// The share of each disk that the trash leaves free.
const FREE_PERCENT: u64 = 15;
/// A round frees this much more, so that rounds are rare.
const MARGIN_PERCENT: u64 = 2;
/// The warning begins while a disk has this share more free than the trash leaves.
const WARNING_PERCENT: u64 = 5;
/// The warning begins at this share of the limit of entries.
const WARNING_ENTRIES_PERCENT: u64 = 80;
/// A trash of this share of one disk frees too little to be worth losing, until the disk is nearly at its floor.
const SMALL_PERCENT: u64 = 1;
/// A disk also keeps free what it receives in this time, but at most half of its capacity.
const LEAD_TIME: Duration = Duration::from_secs(8);
/// For this long, the warning expects a burst of writes to be repeated.
const BURST_MEMORY: Duration = Duration::from_secs(3600);
/// The longest wait for a backlog of garbage collection, which other work may never let end.
const MAX_WAIT: Duration = Duration::from_secs(300);

/// The number of entries for which the metadata has room. The space of expired entries returns only after a compaction,
/// so each round lowers the limit by at most a quarter of the entries.
#[derive(Default)]
pub(super) struct EntryLimit {
    limit: Option<u64>,
    next_round: Duration,
}

impl EntryLimit {
    /// Returns the limit if the entries are near it.
    pub(super) fn if_near(entries: u64, available: Option<u64>) -> Option<u64> {
        let limit = available.map_or(MAX_ENTRIES, |bytes| MAX_ENTRIES.min(bytes / ENTRY_BYTES));
        (entries.saturating_mul(100) >= limit * WARNING_ENTRIES_PERCENT).then_some(limit)
    }

    /// Returns the number of entries above the limit, given the bytes that the metadata has above its floor.
    pub(super) fn excess(&mut self, entries: u64, available: Option<u64>, now: Duration) -> u32 {
        let fitting = available.map_or(u64::MAX, |bytes| bytes / ENTRY_BYTES);
        if entries <= fitting {
            self.limit = None;
        } else if now >= self.next_round {
            (self.limit, self.next_round) = (Some(entries - entries.div_ceil(4)), now + ENTRY_ROUND);
        }
        let limit = self.limit.map_or(MAX_ENTRIES, |limit| limit.max(fitting).min(MAX_ENTRIES));
        u32::try_from(entries.saturating_sub(limit)).unwrap_or(u32::MAX)
    }
}

/// The last report of a disk, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Disk {
    pub(super) id: DiskId,
    pub(super) capacity: u64,
    /// The free space without the write reserve.
    pub(super) free: u64,
    /// A counter that rises with each write.
    pub(super) written: Option<u64>,
}

impl Disk {
    fn percent(&self, percent: u64) -> u64 {
        self.capacity / 100 * percent
    }

    /// Returns the free space below which repairs are about to stop.
    fn critical(&self) -> u64 {
        floor(self.capacity) + floor(0).max(self.percent(MARGIN_PERCENT))
    }

    /// Returns the free space that a trash which is not small leaves.
    fn needed(&self, inflow: u64) -> u64 {
        self.percent(FREE_PERCENT).max(self.critical()).max(inflow)
    }
}

#[derive(Default)]
pub(super) struct Pressure {
    /// Each disk, with about the bytes that it has received in the last `LEAD_TIME`.
    disks: BTreeMap<DiskId, (Disk, u64)>,
    /// The highest recent value of those bytes for each disk, and its time.
    bursts: BTreeMap<DiskId, (u64, Duration)>,
    observed: Duration,
    /// When bytes expired whose space the reports may not show yet.
    released: VecDeque<(Duration, u64)>,
    /// The last time at which garbage collection had a backlog.
    backlog: Option<Duration>,
}

impl Pressure {
    /// Replaces the reports of all disks.
    pub(super) fn observe(&mut self, disks: Vec<Disk>, now: Duration) {
        let kept = LEAD_TIME.saturating_sub(now.saturating_sub(self.observed)).div_duration_f64(LEAD_TIME);
        let before = std::mem::take(&mut self.disks);
        for disk in disks {
            let inflow = before.get(&disk.id).filter(|_| kept > 0.0).and_then(|(last, inflow)| {
                Some((*inflow as f64 * kept) as u64 + disk.written?.saturating_sub(last.written?))
            });
            self.disks.insert(disk.id, (disk, inflow.unwrap_or(0).min(disk.capacity / 2)));
        }
        self.bursts.retain(|_, (_, at)| now < *at + BURST_MEMORY);
        for (id, (_, inflow)) in &self.disks {
            let burst = self.bursts.entry(*id).or_default();
            *burst = (*burst).max((*inflow, now));
        }
        self.observed = now;
    }

    /// Returns the disks that have too little free space, each with the bytes that a round frees on it.
    fn shortages(&self) -> impl Iterator<Item = (&Disk, u64)> {
        self.disks.values().filter_map(|(disk, inflow)| {
            let needed = disk.needed(*inflow);
            (disk.free < needed).then(|| (disk, needed - disk.free + disk.percent(MARGIN_PERCENT)))
        })
    }

    pub(super) fn short_disks(&self) -> BTreeSet<DiskId> {
        self.shortages().map(|(disk, _)| disk.id).collect()
    }

    /// Returns the disks for which the `held` bytes of the trash will soon expire, or for which the cluster's `stored`
    /// bytes would expire if they were removed now. Each comes with the free space below which that happens.
    pub(super) fn risks(&self, held: u64, stored: u64) -> impl Iterator<Item = (&Disk, u64)> {
        self.disks.values().filter_map(move |(disk, inflow)| {
            let needed = |bytes: u64, inflow| match bytes {
                0 => None,
                _ if bytes <= disk.percent(SMALL_PERCENT) => Some(disk.critical()),
                _ => Some(disk.needed(inflow)),
            };
            let burst = self.bursts.get(&disk.id).map_or(*inflow, |(bytes, _)| *bytes);
            let at_once = needed(stored.max(held), *inflow).filter(|needed| disk.free < *needed);
            let soon = needed(held, burst).filter(|needed| disk.free < needed + disk.percent(WARNING_PERCENT));
            Some((disk, at_once.or(soon)?))
        })
    }

    pub(super) fn is_short(&self) -> bool {
        self.shortages().next().is_some()
    }

    pub(super) fn note_released(&mut self, bytes: u64, now: Duration) {
        self.released.extend((bytes > 0).then_some((now, bytes)));
    }

    /// Forgets the releases that are `delay` old. A backlog postpones this, unless a disk cannot wait.
    pub(super) fn settle(&mut self, has_backlog: bool, delay: Duration, now: Duration) {
        self.backlog = if has_backlog { Some(now) } else { self.backlog.filter(|last| now < *last + delay) };
        let may_wait = self.backlog.is_some() && self.disks.values().all(|(disk, _)| disk.free >= disk.critical());
        let delay = if may_wait { MAX_WAIT } else { delay };
        self.released.retain(|(at, _)| now < *at + delay);
    }

    pub(super) fn is_releasing(&self) -> bool {
        !self.released.is_empty()
    }

    /// Returns how many of the `held` bytes of files must expire now.
    pub(super) fn wanted_bytes(&self, held: u64, replicas: u8) -> u64 {
        let total: u128 = self.disks.values().map(|(disk, _)| u128::from(disk.capacity)).sum();
        let released = self.released.iter().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
        let wanted = self.shortages().map(|(disk, missing)| {
            // The replicas of a file are spread over all disks in proportion to their capacity.
            let share = u128::from(disk.capacity) * u128::from(replicas);
            let bytes = u64::try_from(u128::from(missing) * total / share.max(1)).unwrap_or(u64::MAX).max(missing);
            // Clones free nothing, so once repairs have stopped, a round also grows with the trash.
            let least = if disk.free < floor(disk.capacity) { held / 4 } else { 0 };
            let spared = if disk.free < disk.critical() { 0 } else { disk.percent(SMALL_PERCENT) };
            bytes.max(least).saturating_sub(released).min(held.saturating_sub(spared))
        });
        wanted.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;
    const DELAY: Duration = Duration::from_secs(4);

    /// Returns six disks of 100 GB, of which all but the first are empty.
    fn disks(free_gb: u64, written_gb: u64) -> Vec<Disk> {
        let empty = |id| Disk { id: DiskId(id), capacity: 100 * GB, free: 100 * GB, written: None };
        let first = Disk { free: free_gb * GB, written: Some(written_gb * GB), ..empty(0) };
        (1..6).map(empty).chain([first]).collect()
    }

    fn with_free(free_gb: u64) -> Pressure {
        let mut pressure = Pressure::default();
        pressure.observe(disks(free_gb, 500), Duration::ZERO);
        pressure
    }

    #[test]
    fn ten_million_entries_fit_unless_the_metadata_disk_is_small() {
        for (free, limit) in [(None, 10_000_000), (Some(100 * GB), 10_000_000), (Some(1 << 30), 1 << 18)] {
            let excess = |entries| EntryLimit::default().excess(entries, free, Duration::ZERO);
            assert_eq!([limit, limit + 1, u64::MAX].map(excess), [0, 1, u32::MAX]);
        }
    }

    #[test]
    fn full_metadata_disks_take_a_quarter_of_the_trash_in_each_round() {
        let mut limit = EntryLimit::default();
        let mut excess =
            |(entries, available, second)| limit.excess(entries, Some(available), Duration::from_secs(second));
        let calls = [(400, 0, 0), (300, 0, 1), (310, 0, 1), (300, 0, 2), (250, 1 << 20, 3), (1, 0, 4)];
        assert_eq!(calls.map(&mut excess), [100, 0, 10, 75, 0, 1]);
    }

    #[test]
    fn the_fullest_disk_decides_how_much_expires() {
        assert_eq!([15, 14, 5, 4].map(|free| with_free(free).wanted_bytes(400 * GB, 3) / GB), [0, 6, 24, 100]);
        assert_eq!(Pressure::default().wanted_bytes(400 * GB, 3), 0, "no disk has reported");
    }

    #[test]
    fn a_small_trash_stays_until_repairs_need_its_space() {
        assert_eq!([GB, GB + 1].map(|held| with_free(7).wanted_bytes(held, 3)), [0, 1]);
        assert_eq!([0, GB].map(|held| with_free(6).wanted_bytes(held, 3)), [0, GB]);
    }

    #[test]
    fn the_warning_comes_before_the_first_entry_can_expire() {
        let needed_gb = |free, held, stored| with_free(free).risks(held, stored).next().map(|(_, needed)| needed / GB);
        assert_eq!([20, 19].map(|free| needed_gb(free, GB + 1, 0)), [None, Some(15)], "a large trash");
        assert_eq!([12, 11].map(|free| needed_gb(free, GB, 0)), [None, Some(7)], "a small trash");
        assert_eq!([15, 14].map(|free| needed_gb(free, 0, GB + 1)), [None, Some(15)], "much could be removed");
        assert_eq!([7, 6].map(|free| needed_gb(free, 0, GB)), [None, Some(7)], "little could be removed");
        assert_eq!(needed_gb(0, 0, 0), None, "nothing could be removed");
        for (free, held) in (0..25).flat_map(|free| [1, GB, GB + 1].map(|held| (free, held))) {
            assert!(with_free(free).wanted_bytes(held, 3) == 0 || needed_gb(free + 4, held, 0).is_some(), "{free}");
        }
    }

    #[test]
    fn the_warning_outlasts_a_burst_of_writes_by_an_hour_unless_another_one_fits() {
        for (free, second, is_at_risk) in [(34, 3600, true), (34, 3601, false), (35, 3600, false)] {
            let mut pressure = with_free(60);
            pressure.observe(disks(30, 530), Duration::from_secs(1));
            pressure.observe(disks(free, 530), Duration::from_secs(second));
            assert_eq!(pressure.risks(50 * GB, 0).count(), usize::from(is_at_risk), "{free} GB free at {second} s");
        }
    }

    #[test]
    fn the_warning_begins_at_four_fifths_of_the_entries() {
        for (available, limit) in [(None, MAX_ENTRIES), (Some(100 * GB), MAX_ENTRIES), (Some(500 * ENTRY_BYTES), 500)] {
            let near = [limit / 5 * 4 - 1, limit / 5 * 4].map(|entries| EntryLimit::if_near(entries, available));
            assert_eq!(near, [None, Some(limit)]);
        }
    }

    #[test]
    fn a_round_waits_for_the_last_one() {
        for (free, backlog_s, next_s) in [(14, 0, 4), (14, 100, 104), (14, 400, 300), (6, 100, 4)] {
            let mut pressure = with_free(free);
            pressure.note_released(pressure.wanted_bytes(50 * GB, 3), Duration::ZERO);
            let next = (1..500).find(|second| {
                pressure.settle(*second <= backlog_s, DELAY, Duration::from_secs(*second));
                pressure.wanted_bytes(40 * GB, 3) > 0
            });
            assert_eq!(next, Some(next_s), "{free} GB free, with a backlog for {backlog_s} s");
        }
    }

    #[test]
    fn a_disk_that_fills_quickly_keeps_up_to_half_free() {
        for (free, gb_per_second, is_short) in [(30, 3, false), (30, 4, true), (49, 20, true), (50, 20, false)] {
            let mut pressure = Pressure::default();
            for second in 0..60 {
                pressure.observe(disks(free, second * gb_per_second), Duration::from_secs(second));
            }
            assert_eq!(pressure.is_short(), is_short, "{free} GB free, at {gb_per_second} GB/s");
            pressure.observe(disks(free, 5000), Duration::from_secs(3600));
            assert!(!pressure.is_short(), "an old report says nothing about the rate");
        }
    }
}
