//! Congestion control for network connections. The algorithm is CUBIC, but it is notified only of packet losses that
//! indicate congestion. A wireless link loses packets even when no queue overflows. Plain CUBIC treats each such loss
//! as a full queue and then uses only a fraction of the link's bandwidth.
//!
//! A loss indicates congestion if the round-trip time has increased, which means that packets are waiting in a queue. A
//! loss also indicates congestion if the loss rate is too high to be random. The check of the loss rate is needed
//! because a short queue can overflow without affecting the round-trip time.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// The round-trip time that is assumed until the first measurement.
pub(super) const ASSUMED_ROUND_TRIP: Duration = Duration::from_millis(2);
/// A loss rate of up to 1/`NOISE` of the bytes counts as random loss.
const NOISE: u64 = 40;
/// The minimum number of bytes over which the loss rate is computed, because a smaller sample is unreliable.
const ENOUGH_BYTES: u64 = 1 << 20;
/// A safety margin for detecting queueing. Packets count as queued if the round-trip time is greater than
/// `1.5 * shortest round-trip time + QUEUED`.
const QUEUED: Duration = Duration::from_millis(2);
/// The length of a measurement period. The shortest round-trip time is taken only from the current and the previous
/// period, because the network path may change.
const PERIOD: Duration = Duration::from_secs(10);

/// Statistics about a connection's network path, derived from acknowledgements and losses.
#[derive(Clone, Debug, Default)]
struct PathStatistics {
    acked: u64,
    lost: u64,
    round_trip: Duration,
    /// The shortest round-trip times of the previous period and of the current period.
    shortest: (Option<Duration>, Option<Duration>),
    since: Option<Instant>,
}

impl PathStatistics {
    fn acked(&mut self, now: Instant, bytes: u64, round_trip: Duration) {
        self.acked += bytes;
        // For the first packets, quinn reports the assumed round-trip time because it has no measurement yet. Ignore
        // that value.
        if round_trip == ASSUMED_ROUND_TRIP {
            return;
        }
        if self.since.is_none_or(|since| now >= since + PERIOD) {
            (self.since, self.shortest) = (Some(now), (self.shortest.1, None));
        }
        let shortest = &mut self.shortest.1;
        *shortest = Some(shortest.map_or(round_trip, |known| known.min(round_trip)));
        self.round_trip = round_trip;
        if self.acked + self.lost > 4 * ENOUGH_BYTES {
            (self.acked, self.lost) = (self.acked / 2, self.lost / 2);
        }
    }

    /// Records a loss and returns whether it indicates congestion.
    fn is_congested(&mut self, lost_bytes: u64) -> bool {
        self.lost += lost_bytes;
        let shortest = [self.shortest.0, self.shortest.1].into_iter().flatten().min();
        let has_queue = shortest.is_none_or(|shortest| self.round_trip > shortest + shortest / 2 + QUEUED);
        let sent = (self.acked + self.lost).max(ENOUGH_BYTES);
        has_queue || self.lost * NOISE > sent
    }
}

/// The controller of one connection.
#[derive(Clone, Debug)]
struct NoiseTolerantCubic {
    cubic: Cubic,
    way: PathStatistics,
}

impl Controller for NoiseTolerantCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.way.acked(now, bytes, rtt.get());
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        let is_marked = lost_bytes == 0;
        if self.way.is_congested(lost_bytes) || is_persistent || is_marked {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn metrics(&self) -> ControllerMetrics {
        self.cubic.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Creates the controllers for connections that do not use the loopback interface.
#[derive(Debug)]
pub(super) struct NoiseTolerant(pub(super) Arc<CubicConfig>);

impl ControllerFactory for NoiseTolerant {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(NoiseTolerantCubic {
            cubic: Cubic::new(self.0.clone(), now, current_mtu),
            way: PathStatistics::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKET: u64 = 1200;
    const NEAR: Duration = Duration::from_millis(20);

    /// Acknowledges `packets` packets, each with the given round-trip time.
    fn arrive(way: &mut PathStatistics, now: Instant, packets: u64, round_trip: Duration) {
        for _ in 0..packets {
            way.acked(now, PACKET, round_trip);
        }
    }

    #[test]
    fn one_packet_in_a_hundred_is_noise_and_one_in_ten_is_not() {
        let now = Instant::now();
        for (every, expected) in [(100, false), (10, true)] {
            let (mut way, mut congested) = (PathStatistics::default(), false);
            for _ in 0..500 {
                arrive(&mut way, now, every, NEAR);
                congested = way.is_congested(PACKET);
            }
            assert_eq!(congested, expected, "one in {every}");
        }
    }

    #[test]
    fn a_loss_while_packets_wait_in_a_queue_is_congestion() {
        let now = Instant::now();
        let mut way = PathStatistics::default();
        arrive(&mut way, now, 10, ASSUMED_ROUND_TRIP);
        assert!(way.clone().is_congested(PACKET), "nothing is known of the way");
        arrive(&mut way, now, 1000, NEAR);
        assert!(!way.is_congested(PACKET));
        arrive(&mut way, now, 10, NEAR * 2);
        assert!(way.is_congested(PACKET));
        // After a few periods, a permanently longer round-trip time no longer counts as queueing.
        for period in 1..4 {
            arrive(&mut way, now + PERIOD * period, 1000, NEAR * 2);
        }
        assert!(!way.is_congested(PACKET));
    }
}
