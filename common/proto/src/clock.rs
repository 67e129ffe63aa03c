//! Defines the [`Clock`] trait, which lets a simulation control time. Also defines the hybrid logical clock (Kulkarni
//! et al., "Logical Physical Clocks", 2014), which provides the timestamps for the leader's decisions.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// A point in wall-clock time: seconds since 1970 (may be negative) and 0..1e9 nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp {
    /// Seconds since the epoch.
    pub seconds: i64,
    /// Nanoseconds within the second.
    pub nanos: u32,
}

/// Formats the time with a precision of one second, as in `2026-11-05 07:08:09 UTC`.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match jiff::Timestamp::from_second(self.seconds) {
            Ok(time) => write!(f, "{}", time.strftime("%Y-%m-%d %H:%M:%S UTC")),
            Err(_) => write!(f, "second {} since 1970", self.seconds),
        }
    }
}

impl Timestamp {
    /// Converts from the standard library's time.
    pub fn from_system(time: SystemTime) -> Self {
        match time.duration_since(UNIX_EPOCH) {
            Ok(after) => Self { seconds: 0_i64.saturating_add_unsigned(after.as_secs()), nanos: after.subsec_nanos() },
            Err(before) => {
                let before = before.duration();
                let seconds = 0_i64.saturating_sub_unsigned(before.as_secs());
                match before.subsec_nanos() {
                    0 => Self { seconds, nanos: 0 },
                    nanos => Self { seconds: seconds.saturating_sub(1), nanos: 1_000_000_000 - nanos },
                }
            }
        }
    }

    /// Converts to `SystemTime`, which can represent every Linux timestamp.
    pub fn to_system(self) -> SystemTime {
        let seconds = Duration::from_secs(self.seconds.unsigned_abs());
        let whole = if self.seconds >= 0 { UNIX_EPOCH.checked_add(seconds) } else { UNIX_EPOCH.checked_sub(seconds) };
        let nanos = Duration::from_nanos(self.nanos.min(999_999_999).into());
        whole.and_then(|whole| whole.checked_add(nanos)).unwrap_or(UNIX_EPOCH)
    }

    /// Adds a duration, saturating at the latest representable time.
    pub fn plus(self, duration: Duration) -> Self {
        let nanos = u64::from(self.nanos) + u64::from(duration.subsec_nanos());
        let seconds = self.seconds.checked_add_unsigned(duration.as_secs());
        match seconds.and_then(|seconds| seconds.checked_add_unsigned(nanos / 1_000_000_000)) {
            Some(seconds) => Self { seconds, nanos: (nanos % 1_000_000_000) as u32 },
            None => Self { seconds: i64::MAX, nanos: 999_999_999 },
        }
    }

    /// Converts from nanoseconds since the epoch, saturating on overflow.
    pub fn from_nanos(nanos: i128) -> Self {
        let seconds = nanos.div_euclid(1_000_000_000).clamp(i64::MIN.into(), i64::MAX.into());
        Self { seconds: seconds as i64, nanos: nanos.rem_euclid(1_000_000_000) as u32 }
    }

    /// Returns the time in nanoseconds since the epoch.
    pub fn as_nanos(self) -> i128 {
        i128::from(self.seconds) * 1_000_000_000 + i128::from(self.nanos)
    }
}

/// The source of time for a process.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall-clock time, which may jump.
    fn wall(&self) -> Timestamp;
    /// Returns the time since an arbitrary starting point. This clock never jumps, and keeps running while the machine
    /// is suspended (CLOCK_BOOTTIME).
    fn monotonic(&self) -> Duration;
}

/// The machine's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn wall(&self) -> Timestamp {
        Timestamp::from_system(SystemTime::now())
    }

    fn monotonic(&self) -> Duration {
        let now = clock_gettime(ClockId::Boottime);
        Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
    }
}

/// Clocks that differ by at most this much are considered to agree.
const TOLERANCE_NANOS: i128 = 1_000_000_000;
/// How far the hybrid clock may be ahead of the time that the metadata servers agree on. A clock that is ahead by no
/// more than this limit never steps back. Instead, it waits for the agreed time to catch up. The limit allows for
/// normal differences between the clocks of successive leaders.
const LED_AHEAD_NANOS: i128 = 10 * TOLERANCE_NANOS;

/// The clock of the metadata servers. Its time never repeats and, with the exception below, never moves backward. The
/// metadata servers (members) compare their wall clocks ([`Self::agree`]). The time follows this machine's wall clock,
/// unless that clock differs too much from the clocks of most members. Between two comparisons of the members' clocks,
/// the time advances with the monotonic clock, so a jump of the wall clock has no effect.
///
/// If most members have wrong clocks, the hybrid clock can still move far into the future. After the clocks have been
/// corrected, the hybrid clock stands still until the time that the members agree on catches up. There is one
/// exception: [`Self::let_return`] allows the hybrid clock to step back immediately. Stepping back is safe only if the
/// order of mutations does not depend on timestamps.
pub struct HybridClock {
    clock: Arc<dyn Clock>,
    state: Mutex<HybridState>,
}

#[derive(Default)]
struct HybridState {
    last: Timestamp,
    /// The latest timestamp that was not far ahead of the agreed time. If the clock steps back, it resumes after this
    /// timestamp.
    near: Timestamp,
    agreed: Option<Agreed>,
    /// Whether the clocks of other members contributed to `agreed`.
    shared: bool,
    /// Whether at least two clocks matched `agreed`.
    confirmed: bool,
    may_return: bool,
}

/// The time that the members agreed on, and the reading of the monotonic clock at that moment.
#[derive(Clone, Copy)]
struct Agreed {
    at: Duration,
    nanos: i128,
}

impl Agreed {
    fn nanos_at(self, now: Duration) -> i128 {
        self.nanos + now.as_nanos() as i128 - self.at.as_nanos() as i128
    }
}

impl HybridState {
    /// Returns the field `near`. If that timestamp is far ahead of the agreed time `right`, returns the Unix epoch
    /// instead.
    fn near(&self, right: Timestamp) -> Timestamp {
        if is_led_ahead(self.near, right) { Timestamp::default() } else { self.near }
    }

    /// Records that `time` was used as a timestamp.
    fn note(&mut self, time: Timestamp, right: Timestamp) {
        let near = self.near(right);
        self.near = if is_led_ahead(time, right) { near } else { near.max(time) };
    }
}

fn is_led_ahead(time: Timestamp, right: Timestamp) -> bool {
    time.as_nanos() - right.as_nanos() > LED_AHEAD_NANOS
}

impl HybridClock {
    /// Creates a clock that follows the wall clock until the members have compared their clocks.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, state: Mutex::default() }
    }

    /// Returns the next timestamp. It is normally greater than every timestamp that was returned or observed before.
    /// The exception is when the clock steps back to the agreed time.
    pub fn now(&self) -> Timestamp {
        let mut state = self.state.lock();
        let right = self.right_time(&state);
        let before = if state.may_return && is_led_ahead(state.last, right) { state.near(right) } else { state.last };
        let now = right.max(before.plus(Duration::from_nanos(1)));
        state.last = now;
        state.note(now, right);
        now
    }

    /// Returns whether at least two clocks matched the agreed time in the last comparison.
    pub fn is_confirmed(&self) -> bool {
        self.state.lock().confirmed
    }

    /// Sets whether [`Self::now`] may step back to the agreed time when the hybrid clock is far ahead of that time.
    pub fn let_return(&self, may: bool) {
        self.state.lock().may_return = may;
    }

    /// Returns the time that most clocks agree on, even while [`Self::now`] returns a later time. The result can move
    /// backward.
    pub fn truth(&self) -> Timestamp {
        self.right_time(&self.state.lock())
    }

    /// Records a timestamp from another source, such as a replicated log entry, so that [`Self::now`] returns only
    /// timestamps after `seen`.
    pub fn observe(&self, seen: Timestamp) {
        let mut state = self.state.lock();
        let right = self.right_time(&state);
        state.note(seen, right);
        state.last = state.last.max(seen);
    }

    /// Compares the wall clock with the clocks of other members and follows the median. `others` contains the number of
    /// nanoseconds by which each of those clocks is ahead of the local one. Returns the number of nanoseconds by which
    /// the wall clock is ahead of the agreed time.
    ///
    /// If the number of clocks is even, the time that was previously agreed with other members breaks the tie. If there
    /// is no such time, the method chooses the middle clock that is closer to the newest known timestamp. A clock that
    /// is far behind that timestamp, as after a boot in 1970, loses to one that is not. A few seconds prove nothing,
    /// because the timestamp may come from a clock that was slightly ahead.
    pub fn agree(&self, others: &[i128]) -> i128 {
        let mut state = self.state.lock();
        let (wall, at) = (self.clock.wall().as_nanos(), self.clock.monotonic());
        let mut ahead = others.to_vec();
        ahead.push(0);
        if ahead.len().is_multiple_of(2) {
            let agreed = state.agreed.filter(|_| state.shared);
            ahead.extend(agreed.map(|agreed| agreed.nanos_at(at) - wall));
        }
        ahead.sort_unstable();
        let (earlier, later) = (ahead[(ahead.len() - 1) / 2], ahead[ahead.len() / 2]);
        let middle = std::cmp::min_by_key(earlier, later, |ahead| {
            let time = Timestamp::from_nanos(wall + ahead);
            (is_led_ahead(state.last, time), time.as_nanos().abs_diff(state.last.as_nanos()))
        });
        let correction = if middle.abs() <= TOLERANCE_NANOS { 0 } else { middle };
        let alike = |ahead: &&i128| (**ahead - middle).abs() <= TOLERANCE_NANOS;
        state.confirmed = others.iter().chain([&0]).filter(alike).count() > 1;
        state.agreed = Some(Agreed { at, nanos: wall + correction });
        state.shared = !others.is_empty();
        -correction
    }

    /// Keeps the previously agreed time running when no other member could be reached. Without this method, a
    /// disconnected server would immediately fall back to its own wall clock, which may be wrong. The return value is
    /// the same as for [`Self::agree`].
    pub fn keep(&self) -> i128 {
        let mut state = self.state.lock();
        let agreed = state.agreed.filter(|_| state.shared);
        let Some(agreed) = agreed else {
            drop(state);
            return self.agree(&[]);
        };
        state.confirmed = false;
        let error = self.clock.wall().as_nanos() - agreed.nanos_at(self.clock.monotonic());
        if error.abs() <= TOLERANCE_NANOS { 0 } else { error }
    }

    fn right_time(&self, state: &HybridState) -> Timestamp {
        match state.agreed {
            Some(agreed) => Timestamp::from_nanos(agreed.nanos_at(self.clock.monotonic())),
            None => self.clock.wall(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: i128 = 1_000_000_000;
    const YEAR: i128 = 365 * 86_400 * SECOND;

    /// A wall clock and a monotonic clock that the test advances manually.
    #[derive(Default)]
    struct ManualClocks(Mutex<(Timestamp, Duration)>);

    impl ManualClocks {
        fn at(seconds: i64) -> Arc<Self> {
            Arc::new(Self(Mutex::new((Timestamp { seconds, nanos: 0 }, Duration::from_secs(50)))))
        }

        fn jump(&self, seconds: i64) {
            self.0.lock().0.seconds += seconds;
        }

        fn pass(&self, seconds: u64) {
            self.jump(seconds as i64);
            self.0.lock().1 += Duration::from_secs(seconds);
        }
    }

    impl Clock for ManualClocks {
        fn wall(&self) -> Timestamp {
            self.0.lock().0
        }
        fn monotonic(&self) -> Duration {
            self.0.lock().1
        }
    }

    #[test]
    fn times_are_readable_whatever_they_are() {
        let shown = |seconds| Timestamp { seconds, nanos: 5 }.to_string();
        assert_eq!(shown(1_794_035_289), "2026-11-07 07:08:09 UTC");
        assert_eq!(shown(-1), "1969-12-31 23:59:59 UTC");
        assert!(shown(i64::MIN).contains("since 1970"));
    }

    #[test]
    fn hybrid_clock_never_goes_back() {
        let hands = ManualClocks::at(100);
        let clock = HybridClock::new(hands.clone());
        let first = clock.now();
        hands.jump(-50);
        let second = clock.now();
        assert!(second > first, "the wall clock jumped back, the hybrid clock did not");
        clock.observe(Timestamp { seconds: 500, nanos: 7 });
        assert!(clock.now() > Timestamp { seconds: 500, nanos: 7 });
    }

    #[test]
    fn one_wrong_clock_leads_nobody_away() {
        let hands = ManualClocks::at(1_000_000_000);
        let clock = HybridClock::new(hands.clone());
        // The other two clocks are a year behind, so the local clock is the wrong one.
        assert_eq!(clock.agree(&[-YEAR, -YEAR - SECOND / 2]), YEAR);
        let right = 1_000_000_000 - (YEAR / SECOND) as i64;
        assert_eq!(clock.now().seconds, right);
        hands.pass(10);
        assert_eq!(clock.now().seconds, right + 10);
        // One member is unreachable. The previously agreed time breaks the tie between the remaining two clocks.
        assert_eq!(clock.agree(&[-YEAR]), YEAR);
        // Both other members are unreachable.
        assert_eq!(clock.keep(), YEAR);
        assert_eq!(clock.now().seconds, right + 10);
        // The local clock is corrected. This has no effect until the next comparison.
        hands.jump(-(YEAR / SECOND) as i64);
        assert_eq!(clock.now().seconds, right + 10);
        assert_eq!(clock.agree(&[0, 5]), 0);
        assert_eq!(clock.now().seconds, right + 10);
    }

    #[test]
    fn a_jump_counts_only_when_others_confirm_it() {
        let hands = ManualClocks::at(1_000);
        let clock = HybridClock::new(hands.clone());
        clock.keep();
        assert!(!clock.is_confirmed());
        clock.agree(&[0, 0]);
        assert!(clock.is_confirmed());
        hands.jump(5_000);
        assert_eq!(clock.now().seconds, 1_000);
        clock.agree(&[-5_000 * SECOND]);
        assert_eq!(clock.now().seconds, 1_000);
        clock.agree(&[0, 0]);
        assert_eq!(clock.now().seconds, 6_000);
        // A clock that was pushed ahead stands still until the agreed time catches up.
        clock.observe(Timestamp { seconds: 7_000, nanos: 0 });
        assert_eq!((clock.now().seconds, clock.truth().seconds), (7_000, 6_000));
        hands.pass(1_500);
        assert_eq!(clock.now().seconds, 7_500);
        clock.observe(Timestamp { seconds: 9_000, nanos: 0 });
        clock.let_return(true);
        let returned = clock.now();
        assert_eq!(returned.seconds, 7_500);
        assert!(clock.now() > returned, "from there on it grows again");
        // A mutation received its timestamp before the clock stepped back, but is applied only now.
        let last = clock.now();
        clock.observe(Timestamp { seconds: 9_000, nanos: 1 });
        assert!(clock.now() > last, "no time comes twice");
    }

    #[test]
    fn of_two_clocks_the_one_that_knows_less_than_the_log_is_wrong() {
        let hands = ManualClocks::at(0);
        let clock = HybridClock::new(hands.clone());
        clock.observe(Timestamp { seconds: 1_000_000_000, nanos: 0 });
        // No other member is reachable at first, which must not make the local clock authoritative.
        clock.keep();
        assert_eq!(clock.agree(&[1_000_000_100 * SECOND]), -1_000_000_100 * SECOND);
        assert_eq!(clock.truth().seconds, 1_000_000_100);
        // If both clocks are plausible, the earlier one wins.
        let clock = HybridClock::new(hands);
        assert_eq!(clock.agree(&[YEAR]), 0);
    }

    #[test]
    fn a_clock_loses_only_if_it_is_far_behind_the_log() {
        let chosen = |log_ahead: i128, other: i128| {
            let clock = HybridClock::new(ManualClocks::at(0));
            clock.observe(Timestamp::from_nanos(log_ahead));
            -clock.agree(&[other])
        };
        assert_eq!([LED_AHEAD_NANOS, LED_AHEAD_NANOS + 1].map(|log_ahead| chosen(log_ahead, YEAR)), [0, YEAR]);
        // Both are far behind.
        assert_eq!(chosen(2 * YEAR, YEAR), YEAR);
    }

    proptest! {
        /// The log can be a few seconds ahead of a right clock, because its leader's or a client's clock was.
        #[test]
        fn of_two_clocks_the_one_near_the_log_is_right(
            log_ahead in -60 * SECOND..=LED_AHEAD_NANOS,
            error in prop_oneof![-50 * YEAR..-200 * SECOND, 200 * SECOND..YEAR],
            is_own_wrong: bool,
        ) {
            let truth = 1_800_000_000 * SECOND;
            let (own, other) = if is_own_wrong { (error, 0) } else { (0, error) };
            let hands = Arc::new(ManualClocks(Mutex::new((Timestamp::from_nanos(truth + own), Duration::ZERO))));
            let clock = HybridClock::new(hands);
            clock.observe(Timestamp::from_nanos(truth + log_ahead));
            clock.agree(&[other - own]);
            prop_assert_eq!(clock.truth().as_nanos(), truth);
        }

        /// The time is correct as long as more clocks are right than wrong.
        #[test]
        fn the_majority_is_right(
            own in -3 * YEAR..3 * YEAR,
            (wrong, right) in (0usize..3).prop_flat_map(|wrong| {
                (prop::collection::vec(-3 * YEAR..3 * YEAR, wrong), prop::collection::vec(-SECOND / 4..SECOND / 4, wrong + 2))
            }),
        ) {
            let truth = 1_800_000_000 * SECOND;
            let hands = Arc::new(ManualClocks(Mutex::new((Timestamp::from_nanos(truth + own), Duration::ZERO))));
            let clock = HybridClock::new(hands);
            let others: Vec<i128> = wrong.into_iter().chain(right).map(|error| error - own).collect();
            clock.agree(&others);
            let error = clock.now().as_nanos() - truth;
            prop_assert!(error.abs() <= 2 * SECOND, "off by {} ns", error);
        }
    }

    #[test]
    fn every_time_of_linux_survives() {
        for seconds in [i64::MIN, i64::MIN + 1, -5, -1, 0, 1, i64::MAX - 1, i64::MAX] {
            for nanos in [0, 1, 250, 999_999_999] {
                let stamp = Timestamp { seconds, nanos };
                assert_eq!(Timestamp::from_system(stamp.to_system()), stamp);
                assert_eq!(Timestamp::from_nanos(stamp.as_nanos()), stamp);
                assert!(stamp.plus(Duration::MAX) >= stamp);
            }
        }
        // An invalid timestamp, which a server could send, must not cause a panic.
        Timestamp { seconds: i64::MAX, nanos: u32::MAX }.to_system();
    }
}
