//! The measurements that connections have made of the network path to each server.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::transport::AdmittedServer;
use crate::transport::transfer_timeout::MovingTime;

/// Round-trip samples that are this much older than the newest sample are discarded, because the path may have changed.
const MEMORY: Duration = Duration::from_secs(10);

/// The observations that all connections of a transport share.
#[derive(Debug, Default)]
pub(super) struct Observed {
    pub(super) moving: MovingTime,
    /// The certificate that the server at each address presented on the newest connection.
    pub(super) admitted: Mutex<HashMap<SocketAddr, AdmittedServer>>,
    /// The recent round-trip samples for each server, oldest first.
    round_trips: Mutex<HashMap<SocketAddr, VecDeque<(Instant, Duration)>>>,
}

impl Observed {
    /// Records a round-trip time that a connection has measured.
    pub(super) fn note_round_trip(&self, server: SocketAddr, took: Duration) {
        let now = Instant::now();
        let mut all = self.round_trips.lock();
        let recent = all.entry(server).or_default();
        // Drop the older samples that are at least as long as the new sample, because they can never be the minimum
        // again.
        recent.retain(|(when, earlier)| *earlier < took && now.duration_since(*when) < MEMORY);
        recent.push_back((now, took));
    }

    pub(super) fn round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.round_trips.lock().get(&server)?.back().map(|(_, took)| *took)
    }

    pub(super) fn shortest_round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.round_trips.lock().get(&server)?.front().map(|(_, took)| *took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_moment_is_no_distance_and_a_longer_way_is() {
        let (observed, server) = (Observed::default(), SocketAddr::from(([192, 0, 2, 1], 7000)));
        assert_eq!(observed.shortest_round_trip(server), None);
        let mut shortest = Vec::new();
        for milliseconds in [9, 1, 30, 5, 20, 20, 20, 20] {
            let took = Duration::from_millis(milliseconds);
            observed.note_round_trip(server, took);
            assert_eq!(observed.round_trip(server), Some(took));
            shortest.extend(observed.shortest_round_trip(server).map(|shortest| shortest.as_millis()));
            tokio::time::advance(MEMORY / 4).await;
        }
        assert_eq!(shortest, [9, 1, 1, 1, 1, 5, 5, 20]);
    }
}
