//! Measures how fast data has moved recently, so that a window grows only where the traffic can fill it.

use std::time::Duration;

use tokio::time::Instant;

const PERIOD: Duration = Duration::from_secs(1);

/// Counts bytes in periods of at least a second. A short burst counts as if it had taken a whole second.
#[derive(Debug)]
pub struct Throughput {
    begun: Instant,
    bytes: u64,
    previous_rate: u64,
}

impl Default for Throughput {
    fn default() -> Self {
        Self { begun: Instant::now(), bytes: 0, previous_rate: 0 }
    }
}

impl Throughput {
    /// Counts bytes, and returns the bytes per second of this period or of the previous one, whichever is more.
    pub fn add(&mut self, bytes: u64) -> u64 {
        let elapsed = self.begun.elapsed();
        if elapsed >= PERIOD {
            *self = Self { previous_rate: (self.bytes as f64 / elapsed.as_secs_f64()) as u64, ..Self::default() };
        }
        self.bytes += bytes;
        self.bytes.max(self.previous_rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rate_rises_at_once_and_falls_after_a_period() {
        let mut throughput = Throughput::default();
        for (millis, bytes, rate) in [(0, 100, 100), (999, 100, 200), (1, 50, 200), (10_000, 0, 5), (1000, 0, 0)] {
            tokio::time::advance(Duration::from_millis(millis)).await;
            assert_eq!(throughput.add(bytes), rate);
        }
    }
}
