//! The intervals and rates that depend on the number of chunk servers. Work that visits every disk, or sends a message
//! to every server, happens less often in a large cluster, while more blocks are deleted at once.

use std::time::Duration;

const SERVERS_PER_STEP: usize = 100;
const MAX_STEPS: usize = 10;

/// The size of the cluster in steps of a hundred chunk servers. Below the first step, nothing is delayed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pace(u32);

impl Pace {
    pub(crate) fn of(servers: usize) -> Self {
        Self((servers / SERVERS_PER_STEP).min(MAX_STEPS) as u32)
    }

    /// Returns the time for which a request may use an earlier summary of all disks.
    pub(crate) fn summary_age(self) -> Duration {
        Duration::from_millis(25) * self.0
    }

    /// Returns the least time between two changes of the partition table that finish moves.
    pub(crate) fn finishing_interval(self) -> Duration {
        Duration::from_secs(1) * self.0
    }

    /// Returns how long no server must have registered before new disks get partitions, and the longest such wait.
    pub(crate) fn waits_for_registrations(self) -> (Duration, Duration) {
        (Duration::from_millis(500) * self.0, Duration::from_secs(10) * self.0)
    }

    /// Returns the pause after new keys were recorded, which sends the change of the access list to every server.
    pub(crate) fn recording_pause(self) -> Duration {
        Duration::from_millis(500) * self.0
    }

    /// Returns the additional pause between two rounds of requests for garbage collection.
    pub(crate) fn collection_pause(self) -> Duration {
        Duration::from_millis(40) * self.0
    }

    /// Returns the longest additional time for which a server hears nothing of garbage collection if there is no news.
    pub(crate) fn collection_silence(self) -> Duration {
        Duration::from_secs(1) * self.0
    }

    /// Returns the number of batches of blocks that are marked for deletion together.
    pub(crate) fn batches(self) -> u32 {
        1 + self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_changes_between_a_hundred_and_a_thousand_servers() {
        let seconds = |servers| Pace::of(servers).finishing_interval().as_secs();
        assert_eq!([0, 99, 100, 999, 1000, 5000].map(seconds), [0, 0, 1, 9, 10, 10]);
        assert_eq!([99, 100].map(|servers| Pace::of(servers).batches()), [1, 2]);
    }
}
