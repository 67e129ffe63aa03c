//! Tracks the progress of opening disks. The progress is logged and reported to the service manager, which must not
//! mistake a long recovery for a hang. The same object is used to stop a recovery early.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The combined progress of all disks of a server while they are being opened.
#[derive(Debug, Default)]
pub struct Progress {
    total_bytes: AtomicU64,
    done_bytes: AtomicU64,
    stopped: AtomicBool,
}

impl Progress {
    /// Adds `bytes` to the amount that has to be read.
    pub fn expect(&self, bytes: u64) {
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that `bytes` have been read.
    pub fn advance(&self, bytes: u64) {
        self.done_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the number of bytes read so far.
    pub fn done_bytes(&self) -> u64 {
        self.done_bytes.load(Ordering::Relaxed)
    }

    /// Returns the total number of bytes to read, as far as it is known.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    /// Asks all recoveries to save their progress and stop.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Returns whether the recoveries should stop.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}
