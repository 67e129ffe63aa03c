//! Detects that an application is working through a directory. Prefetching and delegations are worthwhile only if more
//! events of the same kind follow. More events are likely after a burst of three events that are less than a second
//! apart.

use std::collections::HashMap;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use tokio::time::Instant;

/// The number of events after which a burst is expected to continue.
const SUSTAINED_EVENTS: u32 = 3;
/// A burst ends when there has been no event for this long.
const BURST_GAP: Duration = Duration::from_secs(1);
/// The maximum number of tracked directories.
const DIRECTORIES_MAX: usize = 256;

/// Counts one kind of event per directory.
#[derive(Debug, Default)]
pub(super) struct AccessPattern<T = ()>(HashMap<InodeId, (Instant, Burst<T>)>);

/// A series of events in one directory.
#[derive(Debug, Default)]
pub(super) struct Burst<T> {
    events: u32,
    /// The caller's state, which is reset when a new burst begins.
    pub(super) state: T,
}

impl<T: Default> AccessPattern<T> {
    /// Counts an event and returns the burst that the event belongs to. Returns `None` if too many directories are
    /// tracked.
    pub(super) fn record(&mut self, directory: InodeId) -> Option<&mut Burst<T>> {
        let now = Instant::now();
        if self.0.len() >= DIRECTORIES_MAX {
            self.0.retain(|_, (last, _)| now < *last + BURST_GAP);
        }
        if self.0.len() >= DIRECTORIES_MAX && !self.0.contains_key(&directory) {
            return None;
        }
        let (last, burst) = self.0.entry(directory).or_insert_with(|| (now, Burst::default()));
        if now >= *last + BURST_GAP {
            *burst = Burst::default();
        }
        *last = now;
        burst.events += 1;
        Some(burst)
    }

    /// Returns the latest burst in a directory, if it is tracked.
    pub(super) fn get(&mut self, directory: InodeId) -> Option<&mut Burst<T>> {
        self.0.get_mut(&directory).map(|(_, burst)| burst)
    }

    /// Makes a directory's burst appear older, so that the next event begins a new burst.
    #[cfg(test)]
    pub(super) fn let_time_pass(&mut self, directory: InodeId) {
        self.0.get_mut(&directory).expect("it is remembered").0 -= BURST_GAP;
    }
}

impl<T> Burst<T> {
    /// Returns whether more events are likely to follow.
    pub(super) fn is_sustained(&self) -> bool {
        self.events >= SUSTAINED_EVENTS
    }

    /// Resets the count of events, but keeps the caller's state.
    pub(super) fn restart(&mut self) {
        self.events = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sustained(pattern: &mut AccessPattern, directory: InodeId, events: u32) -> Vec<bool> {
        (0..events).map(|_| pattern.record(directory).unwrap().is_sustained()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_directory_is_worth_its_lease_once_several_names_are_made() {
        let (mut made, directory) = (AccessPattern::default(), InodeId(7));
        assert_eq!(sustained(&mut made, directory, 4), [false, false, true, true]);
        assert_eq!(sustained(&mut made, InodeId(8), 1), [false], "another directory");
        made.let_time_pass(directory);
        assert_eq!(sustained(&mut made, directory, 3), [false, false, true], "that was long ago");
        tokio::time::advance(BURST_GAP - Duration::from_millis(1)).await;
        assert!(made.record(directory).unwrap().is_sustained(), "the burst continues");
    }
}
