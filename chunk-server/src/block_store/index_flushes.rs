//! Lets concurrent callers share one flush of the index. Every flush writes a file, no matter how little has changed.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::index::Index;
use super::index_error::IndexError;

/// Coordinates the callers that wait for a flush.
#[derive(Debug, Default)]
pub(super) struct IndexFlushes {
    state: Mutex<State>,
    ended: Condvar,
}

#[derive(Debug, Default)]
struct State {
    begun: u64,
    /// The sequence number of the last successful flush.
    done: u64,
    is_led: bool,
    last_end: Option<Instant>,
}

impl IndexFlushes {
    /// Waits until all changes that were applied before the call are durable. `pause` is the minimum interval between
    /// two flushes, which gives other callers time to join the next flush.
    pub(super) fn flush(&self, index: &Index, pause: Duration) -> Result<(), IndexError> {
        let mut state = self.state.lock();
        // A flush that is already running may have started before the caller's changes, so wait for the next one.
        let wanted = state.begun + 1;
        loop {
            if state.done >= wanted {
                return Ok(());
            }
            if !state.is_led {
                break;
            }
            self.ended.wait(&mut state);
        }
        state.is_led = true;
        if let Some(earliest) = state.last_end.map(|end| end + pause) {
            while Instant::now() < earliest {
                self.ended.wait_until(&mut state, earliest);
            }
        }
        state.begun += 1;
        let number = state.begun;
        drop(state);
        let result = index.flush();
        let mut state = self.state.lock();
        state.is_led = false;
        state.last_end = Some(Instant::now());
        if result.is_ok() {
            state.done = number;
        }
        // After a failure, each waiting caller attempts its own flush.
        self.ended.notify_all();
        result
    }
}
