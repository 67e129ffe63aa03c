//! When access times are sent to the cluster: a little later than the reads, many in one message.

use std::time::Duration;

use cairn_common::tunables::tunables;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Times the sending. What is to be sent is with the leases.
#[derive(Debug, Default)]
pub(crate) struct AccessTimes {
    waiting_since: Mutex<Option<Instant>>,
    /// Held while some are sent: a time that a program sets must not be overtaken by an older one.
    pub(crate) sending: tokio::sync::Mutex<()>,
}

impl AccessTimes {
    /// Something was read.
    pub(crate) fn note(&self) {
        self.waiting_since.lock().get_or_insert_with(Instant::now);
    }

    /// Whether to send so many: they are enough for a message, or have waited for `longest`.
    pub(crate) fn is_due(&self, many: usize, longest: Duration) -> bool {
        let waited = self.waiting_since.lock().is_some_and(|since| since.elapsed() >= longest);
        many > 0 && (waited || many >= tunables().leases_per_message)
    }

    /// All that was read before this is sent, or about to be.
    pub(crate) fn begin_anew(&self) {
        *self.waiting_since.lock() = None;
    }
}
