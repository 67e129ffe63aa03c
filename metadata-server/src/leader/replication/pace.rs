//! The intervals and rates that depend on the number of chunk servers. Work that visits every disk, or sends a message
//! to every server, happens less often in a large cluster, while more blocks are deleted at once.

use std::time::Duration;

use cairn_proto::ids::ChunkNodeId;
use cairn_proto::spread::Spread;

const SERVERS_PER_STEP: usize = 100;
const MAX_STEPS: usize = 10;
/// The time between the requests to two servers when all servers are asked.
const TURN: Duration = Duration::from_micros(800);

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

    /// Returns the interval at which the servers report.
    pub(crate) fn heartbeat_interval(self) -> Duration {
        Spread::of_chunk_servers(self.0 as usize * SERVERS_PER_STEP).heartbeat_interval()
    }

    /// Returns the additional pause of a worker that visits every disk. The disks report less often, too.
    pub(crate) fn scan_pause(self) -> Duration {
        Duration::from_millis(75) * self.0
    }

    /// Waits for a server's turn when a request goes to all servers. A thousand requests at once would delay the
    /// keep-alives of clients.
    pub(crate) async fn await_turn(self, server: ChunkNodeId) {
        if let Some(position) = server.0.checked_rem(self.0 * SERVERS_PER_STEP as u32) {
            tokio::time::sleep(TURN * position).await;
        }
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
        Duration::from_millis(90) * self.0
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
        assert_eq!([99, 1000].map(|servers| Pace::of(servers).scan_pause().as_millis()), [0, 750]);
        assert_eq!([99, 1000].map(|servers| Pace::of(servers).recording_pause().as_secs()), [0, 5]);
    }

    #[test]
    fn the_leader_expects_heartbeats_at_the_interval_at_which_they_are_sent() {
        for servers in 0..2000 {
            assert_eq!(Pace::of(servers).heartbeat_interval(), Spread::of_chunk_servers(servers).heartbeat_interval());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_servers_of_a_large_cluster_take_turns() {
        for (servers, node, expected_ms) in [(99, 95, 0), (100, 95, 76), (100, 105, 4), (5000, 4995, 796)] {
            let begun = tokio::time::Instant::now();
            Pace::of(servers).await_turn(ChunkNodeId(node)).await;
            assert_eq!(begun.elapsed().as_millis(), expected_ms, "{servers} servers");
        }
    }
}
