//! Uses the duration of puts to estimate the bandwidth between this machine and the chunk servers.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The minimum size of a request that is measured. The duration of a smaller request depends more on the disks than on
/// the link.
const MIN_SAMPLE_BYTES: usize = 1 << 20;
/// A link counts as having low bandwidth below this rate, in bytes per second. Modern disks write faster than this.
const THIN: f64 = 25e6;
/// A server counts as distant if its round-trip time is at least this long. A local network has a shorter round-trip
/// time unless it is saturated.
const FAR: Duration = Duration::from_millis(2);

/// The combined throughput of all puts.
#[derive(Debug, Default)]
pub(super) struct LinkRate {
    under_way: AtomicU32,
    bytes_a_second: Mutex<Option<f64>>,
}

/// A guard that represents a put in flight.
#[derive(Debug)]
pub(super) struct Sending<'a> {
    rate: &'a LinkRate,
    begun: Instant,
}

impl LinkRate {
    /// Counts a put until the guard is dropped.
    pub(super) fn begin(&self) -> Sending<'_> {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        Sending { rate: self, begun: Instant::now() }
    }

    /// Returns whether the link to a server with this round-trip time has low bandwidth, in which case a block is sent
    /// once and forwarded between the servers. A high-latency link is assumed to have low bandwidth until a measurement
    /// shows otherwise.
    pub(super) fn is_thin(&self, round_trip: Option<Duration>) -> bool {
        round_trip.is_some_and(|round_trip| round_trip >= FAR)
            && self.bytes_a_second.lock().is_none_or(|rate| rate < THIN)
    }

    fn sent(&self, bytes: usize, took: Duration) {
        // The measured put shared the link with the other puts in flight, so its rate is multiplied by the number of
        // puts.
        let at_once = f64::from(self.under_way.load(Ordering::Relaxed).max(1));
        let now = bytes as f64 * at_once / took.as_secs_f64().max(1e-6);
        let mut rate = self.bytes_a_second.lock();
        *rate = Some(rate.map_or(now, |before| (3.0 * before + now) / 4.0));
    }
}

impl Sending<'_> {
    /// Records that the server has received all bytes of the put.
    pub(super) fn arrived(&self, bytes: usize) {
        if bytes >= MIN_SAMPLE_BYTES {
            self.rate.sent(bytes, self.begun.elapsed());
        }
    }
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.rate.under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_link_is_thin_when_it_is_slow_and_not_only_far_or_a_slow_disk() {
        let (rate, far, near) = (LinkRate::default(), Some(FAR * 10), Some(FAR / 10));
        assert!(rate.is_thin(far) && !rate.is_thin(near), "nothing is known");
        let send = async |bytes, took| {
            let three = [rate.begin(), rate.begin(), rate.begin()];
            tokio::time::sleep(took).await;
            three.iter().for_each(|sending| sending.arrived(bytes));
        };
        send(4 << 20, Duration::from_millis(40)).await;
        send(4096, Duration::from_secs(9)).await;
        assert!(!rate.is_thin(far), "a small block says nothing");
        for _ in 0..20 {
            send(4 << 20, Duration::from_secs(4)).await;
        }
        assert!(rate.is_thin(far) && !rate.is_thin(near) && !rate.is_thin(None));
        for _ in 0..20 {
            send(4 << 20, Duration::from_millis(40)).await;
        }
        assert!(!rate.is_thin(far));
    }
}
