//! Decides when a connection pings its server, and when the server counts as unresponsive. This module performs no I/O.
//!
//! A server can have thousands of connections, so one on which nobody waits for a response sends nothing.

use std::time::Duration;

use super::tuning::Tuning;

/// A server has this many round trips in addition to the idle timeout.
const ROUND_TRIPS: u32 = 6;

/// The state of a connection at one of the checks, which follow each other at the keep-alive interval.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// The number of packets that have arrived so far.
    pub(super) received: u64,
    /// The number of requests that have ended so far.
    pub(super) ended: u64,
    /// Whether a caller waits for a response.
    pub(super) is_awaited: bool,
    pub(super) round_trip: Duration,
}

/// What a connection does after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The requests themselves show that the server is alive.
    Busy,
    /// The connection must ping the server.
    Ping,
    /// No check is needed before the next request.
    Quiet,
    /// The connection must be closed.
    Unresponsive,
}

/// The results of the earlier checks.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    last: Sample,
    /// The number of consecutive checks without a new packet. Counting checks instead of time keeps a pause of this
    /// process from being held against the server.
    silent_checks: u32,
}

impl Liveness {
    /// Judges a sample. After [`Verdict::Quiet`], the next sample must follow a request.
    pub(super) fn check(&mut self, sample: Sample, tuning: &Tuning) -> Verdict {
        let last = std::mem::replace(&mut self.last, sample);
        if sample.received == last.received {
            self.silent_checks += 1;
            let limit = tuning.idle_timeout + sample.round_trip * ROUND_TRIPS;
            // The last packet arrived up to one interval before the first of these checks.
            let is_over = tuning.keep_alive * (self.silent_checks + 1) > limit;
            return if is_over { Verdict::Unresponsive } else { Verdict::Ping };
        }
        self.silent_checks = 0;
        match (sample.is_awaited, sample.ended == last.ended) {
            (false, _) => Verdict::Quiet,
            (true, true) => Verdict::Ping,
            (true, false) => Verdict::Busy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdicts(samples: &[(u64, u64, bool)], round_trip_ms: u64) -> Vec<Verdict> {
        let (mut liveness, round_trip) = (Liveness::default(), Duration::from_millis(round_trip_ms));
        let sample = |(received, ended, is_awaited)| Sample { received, ended, is_awaited, round_trip };
        samples.iter().map(|counts| liveness.check(sample(*counts), &Tuning::default())).collect()
    }

    #[test]
    fn only_a_request_without_other_traffic_causes_pings() {
        let samples = [(1, 1, true), (2, 1, true), (3, 1, true), (4, 2, false)];
        assert_eq!(verdicts(&samples, 1), [Verdict::Busy, Verdict::Ping, Verdict::Ping, Verdict::Quiet]);
    }

    #[test]
    fn a_silent_server_is_unresponsive_after_the_idle_timeout_even_if_its_callers_have_given_up() {
        let checks_until_closed = |is_awaited, round_trip_ms| {
            let verdicts = verdicts(&[(0, 1, is_awaited); 10], round_trip_ms);
            1 + verdicts.iter().take_while(|verdict| **verdict == Verdict::Ping).count()
        };
        assert_eq!([checks_until_closed(true, 1), checks_until_closed(false, 1)], [5, 5]);
        assert_eq!(checks_until_closed(true, 200), 8, "a distant server has more time");
    }
}
