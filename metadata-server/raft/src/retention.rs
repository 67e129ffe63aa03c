//! Decides how far the Raft log is purged. While all members keep up, the log keeps only a few entries that are older
//! than the newest snapshot. The leader also retains entries for a member that is down, is slow, or is receiving a
//! snapshot. Otherwise the leader could purge the entries that follow a snapshot while it is still sending that
//! snapshot. The member would then need a newer snapshot, and under constant load it might never catch up. The retained
//! entries are limited in bytes, so that no member can fill the leader's disk.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

use super::options::GroupTimings;

/// The retained entries may take at most `1 / FREE_SPACE_DIVISOR` of the disk's free space.
const FREE_SPACE_DIVISOR: u64 = 3;
/// The size of the log is sampled at most this many times while the log grows by the size that it may retain.
const SAMPLES: u64 = 1024;

/// The state of the log at one moment.
pub(super) struct Progress {
    /// The last entry in the newest snapshot.
    pub(super) snapshot: u64,
    /// The last purged entry.
    pub(super) purged: u64,
    /// The newest entry for which the disk has no room, unless a member needs it.
    pub(super) excess: u64,
    /// The last applied entry.
    pub(super) applied: u64,
    /// The total size of the entries that this process has applied.
    pub(super) applied_bytes: u64,
    /// The last entry that each member is known to have, or 0. The map is empty unless this server is the leader.
    pub(super) matched: BTreeMap<u64, u64>,
}

/// The entries that this server retains for other members.
pub(super) struct Retention {
    keep_entries: u64,
    retained_bytes: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last entry that is purged or is about to be purged.
    released: u64,
    /// A log index for each member. The member needs all entries after that index.
    needs: BTreeMap<u64, u64>,
    /// Earlier values of `applied` and `applied_bytes`, oldest first.
    samples: VecDeque<(u64, u64)>,
}

impl Retention {
    pub(super) fn new(timings: &GroupTimings) -> Self {
        Self { keep_entries: timings.keep_entries, retained_bytes: timings.retained_bytes, state: Mutex::default() }
    }

    /// Records that a snapshot is being sent to a member, so that the log keeps the entries that follow the snapshot.
    pub(super) fn sending_snapshot(&self, member: u64, snapshot: u64) {
        self.state.lock().needs.insert(member, snapshot);
    }

    /// Returns whether an entry is purged or is about to be purged.
    pub(super) fn is_released(&self, index: u64) -> bool {
        let released = self.state.lock().released;
        released > 0 && index <= released
    }

    /// Records the progress, and returns the entry up to which the log must be purged now, if there is one.
    /// `free_bytes` is the free space on the log's disk, if it is known.
    pub(super) fn advance(&self, progress: &Progress, free_bytes: Option<u64>) -> Option<u64> {
        let state = &mut *self.state.lock();
        // The first call retains nothing, because this process does not know the sizes of the entries that were applied
        // before it started.
        let is_first = state.samples.is_empty();
        state.released = state.released.max(progress.purged);
        let limit = self.retained_bytes.min(free_bytes.map_or(u64::MAX, |free| free / FREE_SPACE_DIVISOR));
        state.sample(progress, limit / SAMPLES);
        state.needs.retain(|member, _| progress.matched.contains_key(member));
        for (member, matched) in &progress.matched {
            let need = state.needs.entry(*member).or_insert(state.released);
            *need = (*need).max(*matched);
        }
        // If a member needs an entry that is purged or about to be purged, the member will receive a snapshot instead.
        // No entries are retained for that member.
        let servable = || state.needs.iter().filter(|(_, need)| **need >= state.released && !is_first);
        let fits = |need: &u64| progress.applied_bytes - state.bytes_at(*need) <= limit;
        let unneeded = progress.snapshot.saturating_sub(self.keep_entries).max(progress.excess.min(progress.snapshot));
        let upto = servable().map(|(_, need)| *need).filter(fits).fold(unneeded, u64::min);
        for (node, _) in servable().filter(|(_, need)| **need < upto) {
            tracing::warn!(
                node,
                limit,
                "a metadata server is behind by more bytes than the log retains, and needs a snapshot"
            );
        }
        (upto > state.released).then(|| {
            state.released = upto;
            upto
        })
    }
}

impl State {
    /// Adds a sample if the log has grown by more than `step` bytes, and drops the samples of released entries.
    fn sample(&mut self, progress: &Progress, step: u64) {
        if self.samples.back().is_none_or(|(_, bytes)| progress.applied_bytes - bytes > step) {
            self.samples.push_back((progress.applied, progress.applied_bytes));
        }
        while self.samples.get(1).is_some_and(|(index, _)| *index <= self.released) {
            self.samples.pop_front();
        }
    }

    /// Returns `applied_bytes` from the last sample that was taken at or before `entry`. If there is no such sample,
    /// the oldest sample is used.
    fn bytes_at(&self, entry: u64) -> u64 {
        let later = self.samples.partition_point(|(index, _)| *index <= entry);
        self.samples.get(later.saturating_sub(1)).map_or(0, |(_, bytes)| *bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: u64 = 2;

    /// Returns a retention that keeps 10 entries, and retains up to 1,000 entries of 100 bytes.
    fn retention() -> Retention {
        Retention::new(&GroupTimings { keep_entries: 10, retained_bytes: 100_000, ..GroupTimings::default() })
    }

    /// Returns the progress of a leader that takes a snapshot after every 100 entries.
    fn progress(applied: u64, other: u64) -> Progress {
        let matched = BTreeMap::from([(1, applied), (OTHER, other)]);
        Progress { snapshot: applied / 100 * 100, purged: 0, excess: 0, applied, applied_bytes: applied * 100, matched }
    }

    /// Applies the entries while the other member has at most the entry `other`. Returns the last purge.
    fn run(
        retention: &Retention,
        entries: std::ops::RangeInclusive<u64>,
        other: u64,
        free: Option<u64>,
    ) -> Option<u64> {
        entries.filter_map(|applied| retention.advance(&progress(applied, other.min(applied)), free)).last()
    }

    #[test]
    fn a_dead_member_holds_the_log_up_to_the_limit_and_never_again() {
        let retention = retention();
        assert_eq!(run(&retention, 0..=1250, 250, None), Some(250));
        assert!(retention.is_released(250) && !retention.is_released(251));
        assert_eq!(run(&retention, 1251..=1251, 250, None), Some(1190));
        assert_eq!(run(&retention, 1252..=1300, 250, None), Some(1290));
        assert!(retention.state.lock().samples.len() <= 111);
    }

    #[test]
    fn little_free_space_lowers_the_limit() {
        let retention = retention();
        assert_eq!(run(&retention, 0..=550, 250, Some(90_000)), Some(250));
        assert_eq!(run(&retention, 551..=551, 250, Some(90_000)), Some(490));
    }

    #[test]
    fn a_transfer_holds_the_log_after_its_snapshot() {
        let retention = retention();
        assert_eq!(run(&retention, 0..=2000, 0, None), Some(1990));
        retention.sending_snapshot(OTHER, 2000);
        assert_eq!(run(&retention, 2001..=2900, 0, None), Some(2000));
        assert_eq!(run(&retention, 2901..=2902, 2500, None), Some(2500));
        assert_eq!(run(&retention, 2903..=2904, u64::MAX, None), Some(2890));
    }

    #[test]
    fn a_snapshot_from_before_the_start_holds_the_log_but_older_entries_are_not_retained() {
        let retention = retention();
        assert_eq!(run(&retention, 5050..=5050, 0, None), Some(4990));
        retention.sending_snapshot(OTHER, 5000);
        assert_eq!(run(&retention, 5051..=5900, 0, None), Some(5000));
    }

    #[test]
    fn a_full_disk_keeps_fewer_entries_but_not_fewer_than_a_member_or_the_state_needs() {
        let retention = retention();
        assert_eq!(run(&retention, 0..=550, u64::MAX, None), Some(490));
        let purge = |excess, other| retention.advance(&Progress { excess, ..progress(560, other) }, None);
        assert_eq!([purge(490, 560), purge(495, 560), purge(540, 560)], [None, Some(495), Some(500)]);
        assert_eq!(retention.advance(&Progress { excess: 600, ..progress(600, 595) }, None), Some(595));
    }

    #[test]
    fn a_follower_retains_nothing() {
        let retention = retention();
        assert_eq!(run(&retention, 0..=500, 0, None), None);
        assert!(!retention.is_released(0));
        assert_eq!(retention.advance(&Progress { matched: BTreeMap::new(), ..progress(500, 0) }, None), Some(490));
    }
}
