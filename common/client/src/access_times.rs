//! Decides when access times are sent to the cluster. The client sends them shortly after the reads, in batches.

use std::time::Duration;

use cairn_proto::tunables::tunables;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The timer for sending access times. The unsent access times themselves are in the lease cache.
#[derive(Debug, Default)]
pub(crate) struct AccessTimes {
    waiting_since: Mutex<Option<Instant>>,
    /// Held while a batch is being sent, so that an older access time cannot overwrite one that an application sets.
    pub(crate) sending: tokio::sync::Mutex<()>,
}

impl AccessTimes {
    /// Records that an access time is waiting to be sent.
    pub(crate) fn note(&self) {
        self.waiting_since.lock().get_or_insert_with(Instant::now);
    }

    /// Returns whether `many` unsent access times should be sent now, because they fill a message or have waited for
    /// `longest`.
    pub(crate) fn is_due(&self, many: usize, longest: Duration) -> bool {
        let waited = self.waiting_since.lock().is_some_and(|since| since.elapsed() >= longest);
        many > 0 && (waited || many >= tunables().leases_per_message)
    }

    /// Resets the timer, because all earlier access times have been sent or are about to be sent.
    pub(crate) fn reset_timer(&self) {
        *self.waiting_since.lock() = None;
    }
}
