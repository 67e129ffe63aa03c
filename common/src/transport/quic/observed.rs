//! What connections have shown of the way to each server.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::transport::AdmittedServer;
use crate::transport::patience::MovingTime;

/// A round trip counts for so long before the newest: the way may have changed.
const MEMORY: Duration = Duration::from_secs(10);

/// Shared by all connections of a transport.
#[derive(Debug, Default)]
pub(super) struct Observed {
    pub(super) moving: MovingTime,
    /// The server of the newest connection to each address.
    pub(super) admitted: Mutex<HashMap<SocketAddr, AdmittedServer>>,
    /// The newest is last.
    round_trips: Mutex<HashMap<SocketAddr, VecDeque<(Instant, Duration)>>>,
}

impl Observed {
    /// A connection measures so long for a packet and its answer.
    pub(super) fn note_round_trip(&self, server: SocketAddr, took: Duration) {
        let now = Instant::now();
        let mut all = self.round_trips.lock();
        let recent = all.entry(server).or_default();
        // What is older and no shorter can never be the shortest again.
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
