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
    round_trips: Mutex<HashMap<SocketAddr, RoundTrips>>,
}

/// The round-trip times to one server.
#[derive(Debug, Default)]
struct RoundTrips {
    /// The latest estimate of a connection. It is a moving average, so it includes delays that are caused by load.
    estimate: Option<Duration>,
    /// The recent samples that are shorter than all later samples, oldest first. The first one is the minimum.
    shortest: VecDeque<(Instant, Duration)>,
}

impl RoundTrips {
    fn add_sample(&mut self, took: Duration) {
        let now = Instant::now();
        while self.shortest.pop_back_if(|(_, earlier)| *earlier >= took).is_some() {}
        while self.shortest.pop_front_if(|(when, _)| now.duration_since(*when) >= MEMORY).is_some() {}
        self.shortest.push_back((now, took));
    }
}

impl Observed {
    /// Records a connection's current estimate of the round-trip time.
    pub(super) fn note_round_trip(&self, server: SocketAddr, estimate: Duration) {
        let mut all = self.round_trips.lock();
        let round_trips = all.entry(server).or_default();
        round_trips.estimate = Some(estimate);
        round_trips.add_sample(estimate);
    }

    /// Records how long a request took until its response arrived. The network's round trip cannot have been longer.
    pub(super) fn note_response(&self, server: SocketAddr, took: Duration) {
        self.round_trips.lock().entry(server).or_default().add_sample(took);
    }

    pub(super) fn round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.round_trips.lock().get(&server)?.estimate
    }

    pub(super) fn shortest_round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.round_trips.lock().get(&server)?.shortest.front().map(|(_, took)| *took)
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

    /// The estimate sizes transfers, so the time that a server spends on a request must not change it.
    #[tokio::test(start_paused = true)]
    async fn a_response_lowers_the_shortest_round_trip_and_leaves_the_estimate() {
        let (observed, server) = (Observed::default(), SocketAddr::from(([192, 0, 2, 1], 7000)));
        let [fast, estimate, slow] = [1, 5, 900].map(Duration::from_millis);
        observed.note_round_trip(server, estimate);
        for (took, shortest) in [(slow, estimate), (fast, fast), (slow, fast)] {
            observed.note_response(server, took);
            assert_eq!(observed.shortest_round_trip(server), Some(shortest));
            assert_eq!(observed.round_trip(server), Some(estimate));
        }
    }
}
