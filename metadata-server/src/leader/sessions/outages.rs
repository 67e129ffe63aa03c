//! Detects the times in which this leader could not serve clients, because it had no quorum or did not run. Both show
//! as a gap between two confirmations of its leadership.

use std::time::Duration;

use parking_lot::Mutex;

/// A longer time between two confirmations is an outage.
const LONGEST_GAP: Duration = Duration::from_millis(1500);

/// The time of the last confirmation.
#[derive(Default)]
pub(crate) struct LastServed(Mutex<Option<Duration>>);

impl LastServed {
    /// Records a confirmation. If it ends an outage, calls `extend` with the duration, before any other caller returns.
    pub(crate) fn advance(&self, now: Duration, extend: impl FnOnce(Duration)) {
        let mut last = self.0.lock();
        let gap = last.map_or(Duration::ZERO, |last| now.saturating_sub(last));
        *last = Some(now).max(*last);
        if gap > LONGEST_GAP {
            extend(gap);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_gap_is_an_outage_and_it_counts_once() {
        let (last, mut outages) = (LastServed::default(), Vec::new());
        for millis in [9000, 10_500, 12_001, 12_000, 13_501] {
            last.advance(Duration::from_millis(millis), |gap| outages.push(gap.as_millis()));
        }
        assert_eq!(outages, [1501]);
    }
}
