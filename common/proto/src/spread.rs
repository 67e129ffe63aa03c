//! Keeps the rate of routine requests to the metadata servers from growing with the cluster. The more chunk servers or
//! sessions there are, the longer is the period over which they spread these requests.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::{CHUNK_HEARTBEAT_INTERVAL, IDLE_INTERVAL};

/// A period grows with every hundred processes, so it is zero in a small cluster.
const STEP: usize = 100;
/// The longest period of chunk servers, in milliseconds. A server counts as down after three such periods.
const SERVERS_MAX_MS: usize = 1000;
/// The longest period of idle clients, in milliseconds. A silent connection expires after 32 s.
const SESSIONS_MAX_MS: usize = 20_000;
/// Idle clients spread their search for a new leader over this many periods. A handshake costs the servers several times
/// as much as a request, and nothing waits for these clients.
const IDLE_SEARCH_PERIODS: u8 = 3;

/// The period in which each process of one kind sends one routine request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    milliseconds: u16,
    search_periods: u8,
}

impl Spread {
    /// Returns the period in which this many chunk servers send 1,000 requests a second.
    pub fn of_chunk_servers(count: usize) -> Self {
        Self { milliseconds: (count / STEP * STEP).min(SERVERS_MAX_MS) as u16, search_periods: 1 }
    }

    /// Returns the period in which this many idle sessions send 500 requests a second.
    pub fn of_sessions(count: usize) -> Self {
        Self {
            milliseconds: (2 * (count / STEP * STEP)).min(SESSIONS_MAX_MS) as u16,
            search_periods: IDLE_SEARCH_PERIODS,
        }
    }

    /// Returns the length of the period.
    fn period(self) -> Duration {
        Duration::from_millis(self.milliseconds.into())
    }

    /// Returns the longest pause between two attempts to find the leader.
    pub fn search_time(self) -> Duration {
        self.period() * self.search_periods.into()
    }

    /// Returns the interval between a chunk server's heartbeats.
    pub fn heartbeat_interval(self) -> Duration {
        self.period().max(CHUNK_HEARTBEAT_INTERVAL)
    }

    /// Returns the interval at which an idle client renews its session.
    pub fn idle_interval(self) -> Duration {
        self.period().max(IDLE_INTERVAL)
    }

    /// Returns the time after which an idle client's next request is due, even if it has to find a new leader.
    pub fn idle_silence(self) -> Duration {
        self.idle_interval() + self.search_time()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_become_rarer_between_500_and_1000_servers() {
        let spreads = [99, 100, 599, 600, 1000, 70_000].map(Spread::of_chunk_servers);
        assert_eq!(spreads.map(|it| it.search_time().as_millis()), [0, 100, 500, 600, 1000, 1000]);
        assert_eq!(spreads.map(|it| it.heartbeat_interval().as_millis()), [500, 500, 500, 600, 1000, 1000]);
    }

    #[test]
    fn idle_renewals_become_rarer_between_2500_and_10000_sessions() {
        let spreads = [99, 100, 2599, 2600, 10_000, 70_000].map(Spread::of_sessions);
        assert_eq!(spreads.map(|it| it.idle_interval().as_millis()), [5000, 5000, 5000, 5200, 20_000, 20_000]);
        assert_eq!(spreads.map(|it| it.idle_silence().as_millis()), [5000, 5600, 20_000, 20_800, 80_000, 80_000]);
    }
}
