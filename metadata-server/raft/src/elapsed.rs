//! Records in the file `elapsed` the periods of the group's time that this server has seen pass on its monotonic clock.
//! Only they count towards the age of data, so a wall clock that jumps ahead, or is wrong at a start, makes nothing
//! expire. A period that is missing only delays an expiry. Followers keep the record too, so a change of the leader
//! delays nothing and the Raft log gets no entries.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::{Clock, HybridClock, Timestamp};
use cairn_proto::codec;
use cairn_runtime::durable_file;
use parking_lot::Mutex;

use super::state_store::StateStore;

pub(super) const FILE: &str = "elapsed";
const VERSION: u8 = 1;
/// A period continues while the group's time is at most this far from its end. The members' clocks may differ so much.
const TOLERANCE_NANOS: i128 = 2_000_000_000;
/// The most periods that are kept.
const MAX_PERIODS: usize = 256;
/// Once the periods add up to this, the time before the first one counts too. Every new member begins without a record,
/// so data that is kept for months might otherwise never expire. No default retention time is longer.
const PROBATION_NANOS: i128 = 7 * 86_400 * 1_000_000_000;
/// The pauses between two writes double within these bounds, so that a short run counts too.
const SHORTEST_PAUSE: Duration = Duration::from_secs(4);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);

/// This server's record of the time that has really passed.
pub(super) struct Elapsed {
    file: PathBuf,
    machine: Arc<dyn Clock>,
    group: Arc<HybridClock>,
    store: Arc<StateStore>,
    started: Duration,
    /// The periods, and the monotonic time of the next write.
    record: Mutex<(Periods, Duration)>,
    /// Ensures that only one thread writes the file at a time.
    writing: Mutex<()>,
}

impl Elapsed {
    /// Reads the file from a data directory. Without a valid one, no time is known to have passed.
    pub(super) fn open(data: &Path, machine: Arc<dyn Clock>, group: Arc<HybridClock>, store: Arc<StateStore>) -> Self {
        let (file, started) = (data.join(FILE), machine.monotonic());
        let read = durable_file::read(&file);
        let periods = read.as_deref().ok().and_then(Periods::decode);
        if periods.is_none() && !read.is_err_and(|error| error.is_not_found()) {
            tracing::warn!("the file `{FILE}` cannot be read, so data may expire up to a week late");
        }
        let record = Mutex::new((periods.unwrap_or_default(), started + SHORTEST_PAUSE));
        Self { file, machine, group, store, started, record, writing: Mutex::default() }
    }

    /// Extends the record to the present, and writes it if that is due. Only a task of the group may call this, so that
    /// no write outlasts the group.
    pub(super) fn update(self: &Arc<Self>) {
        self.extend();
        let (at, mut record) = (self.machine.monotonic(), self.record.lock());
        if at >= record.1 {
            record.1 = at + at.saturating_sub(self.started).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            let this = self.clone();
            // A slow disk must not delay the comparison of the clocks.
            drop(cairn_runtime::blocking::run(move || this.write()));
        }
    }

    /// Extends the record to the present. The members must have compared their clocks.
    fn extend(&self) {
        let (periods, next_write) = &mut *self.record.lock();
        let earliest = self.store.take_earliest_stamp().map(Timestamp::as_nanos);
        if periods.advance(self.group.truth().as_nanos(), self.machine.monotonic(), earliest) {
            *next_write = Duration::ZERO;
        }
    }

    /// Returns `since` plus the time that has passed after it, but at most the group's time.
    pub(super) fn steady_time(&self, since: Timestamp) -> Timestamp {
        self.extend();
        let passed = self.record.lock().0.age(since.as_nanos());
        Timestamp::from_nanos(since.as_nanos() + passed).min(self.group.truth())
    }

    fn write(&self) {
        let _writing = self.writing.lock();
        let Some(content) = self.record.lock().0.encode() else { return };
        if let Err(error) = durable_file::write(&self.file, &content) {
            tracing::warn!(error = %error.source, "cannot record how much time has passed");
        }
    }
}

#[derive(Default)]
struct Periods {
    /// The start and the end of each period in nanoseconds since 1970, in ascending order.
    list: Vec<(i128, i128)>,
    /// The monotonic time at the end of the last period, if this process has seen it.
    ended: Option<Duration>,
}

impl Periods {
    /// Records that the group's time is `now` at the monotonic time `at`. `earliest` is the earliest timestamp that was
    /// applied since the last call, and reveals if the time went back while this server was away. Returns whether
    /// anything was forgotten.
    fn advance(&mut self, now: i128, at: Duration, earliest: Option<i128>) -> bool {
        let is_old = |time: &i128| self.list.last().is_some_and(|(_, end)| end - time > TOLERANCE_NANOS);
        let returned = earliest.filter(is_old);
        if let (Some(ended), Some((_, end)), None) = (self.ended.replace(at), self.list.last_mut(), returned) {
            *end += at.saturating_sub(ended).as_nanos() as i128;
            if (*end - now).abs() <= TOLERANCE_NANOS {
                return false;
            }
        }
        // New data can have any timestamp from this one on, and must not get the age of an earlier period.
        let reused = returned.map_or(now, |time| time.min(now));
        let forgets = self.after(reused) > 0;
        self.list.retain(|(start, _)| *start < reused);
        if let Some((_, end)) = self.list.last_mut() {
            *end = reused.min(*end);
        }
        if self.list.len() >= MAX_PERIODS
            && let Some(index) = (1..self.list.len()).min_by_key(|&index| self.list[index].0 - self.list[index - 1].1)
        {
            // Moving a period into the past makes nothing older.
            let (start, end) = self.list.remove(index);
            self.list[index - 1].1 += end - start;
        }
        self.list.push((now, now));
        forgets
    }

    /// Returns the length of the periods after a time.
    fn after(&self, since: i128) -> i128 {
        self.list.iter().map(|&(start, end)| (end - start.max(since)).max(0)).sum()
    }

    /// Returns the age of data from a time.
    fn age(&self, since: i128) -> i128 {
        match (self.list.first(), self.after(since)) {
            (Some(&(start, _)), seen) if seen >= PROBATION_NANOS => seen + (start - since).max(0),
            (_, seen) => seen,
        }
    }

    /// `{BLAKE3 hash of the rest}{version u8}{list}`, in the encoding of messages.
    fn encode(&self) -> Option<Vec<u8>> {
        let rest = codec::encode(&(VERSION, &self.list)).ok()?;
        Some([blake3::hash(&rest).as_bytes().as_slice(), rest.as_slice()].concat())
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let (hash, rest) = content.split_first_chunk::<32>()?;
        let (version, list): (u8, Vec<(i128, i128)>) = codec::decode(rest).ok()?;
        (version == VERSION && blake3::hash(rest).as_bytes() == hash).then_some(Self { list, ended: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i128 = 1_000_000_000;

    /// Records the group's time and the monotonic time, in seconds.
    fn advance(periods: &mut Periods, now_s: i128, at_s: u64) -> bool {
        periods.advance(now_s * SECOND, Duration::from_secs(at_s), None)
    }

    /// Returns a record of the seconds from 1,000 to 1,100.
    fn steady() -> Periods {
        Periods { list: vec![(1000 * SECOND, 1100 * SECOND)], ended: Some(Duration::from_secs(100)) }
    }

    #[test]
    fn only_monotonic_time_counts_and_a_step_begins_a_period() {
        for (step, count) in [(TOLERANCE_NANOS, 1), (TOLERANCE_NANOS + 1, 2), (1_000_000 * SECOND, 2)] {
            let mut periods = steady();
            assert!(!periods.advance(1110 * SECOND + step, Duration::from_secs(110), None));
            assert_eq!((periods.list.len(), periods.after(1050 * SECOND)), (count, 60 * SECOND));
        }
    }

    #[test]
    fn time_that_comes_again_counts_only_once() {
        let mut periods = steady();
        assert!(advance(&mut periods, 1020, 100));
        assert!(!advance(&mut periods, 1110, 110));
        assert_eq!([1000, 1020, 1110].map(|since| periods.after(since * SECOND) / SECOND), [30, 10, 0]);
    }

    #[test]
    fn a_command_with_an_old_timestamp_reveals_a_step_back() {
        for (behind, passed) in [(TOLERANCE_NANOS, 10 * SECOND + TOLERANCE_NANOS), (TOLERANCE_NANOS + 1, 0)] {
            let (mut periods, stamp) = (steady(), 1100 * SECOND - behind);
            assert_eq!(periods.advance(1110 * SECOND, Duration::from_secs(110), Some(stamp)), passed == 0);
            assert_eq!(periods.after(stamp), passed);
        }
    }

    #[test]
    fn runs_add_up_without_the_time_between_them_and_the_record_stays_small() {
        let mut periods = Periods::default();
        for run in 1..=2 * MAX_PERIODS {
            periods = Periods::decode(&periods.encode().unwrap()).unwrap();
            advance(&mut periods, run as i128 * 100, 0);
            advance(&mut periods, run as i128 * 100 + 10, 10);
            assert_eq!((periods.list.len(), periods.after(0)), (run.min(MAX_PERIODS), run as i128 * 10 * SECOND));
        }
        for runs in 1..=2 * MAX_PERIODS as i128 {
            let since = (2 * MAX_PERIODS as i128 + 1 - runs) * 100 * SECOND;
            assert!(periods.after(since) <= runs * 10 * SECOND);
        }
    }

    #[test]
    fn the_time_before_the_record_counts_after_a_week_but_a_step_never_does() {
        let (start, stepped) = (1000 * SECOND, 100 * PROBATION_NANOS);
        for (seen, earlier) in [(PROBATION_NANOS - 1, 0), (PROBATION_NANOS, start)] {
            let list = vec![(start, start + SECOND), (stepped, stepped + seen - SECOND)];
            let periods = Periods { list, ended: None };
            assert_eq!([periods.age(0), periods.age(start)], [seen + earlier, seen]);
        }
    }

    #[test]
    fn a_damaged_file_proves_nothing() {
        let content = steady().encode().unwrap();
        for index in 0..content.len() {
            let mut damaged = content.clone();
            damaged[index] ^= 1;
            assert!(Periods::decode(&damaged).is_none() && Periods::decode(&content[..index]).is_none());
        }
    }
}
