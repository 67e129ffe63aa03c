//! Limits the entries that a follower has received but not applied. openraft reads all of them into memory before it
//! applies them, and limits only their number. Requests without entries are never delayed, so heartbeats pass.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::errors::unavailable;
use crate::handle::RaftHandle;

/// The longest delay of a request. It is shorter than the leader's timeout, so that requests do not pile up.
const LONGEST_DELAY: Duration = Duration::from_secs(2);
/// The interval at which a delayed request checks for room.
const INTERVAL: Duration = Duration::from_millis(10);

/// Decides when a follower takes more entries.
pub(crate) struct Intake {
    limit_bytes: usize,
    received: Mutex<Received>,
}

/// The requests whose entries are not all applied: the index after the last entry of each, and its size.
#[derive(Default)]
struct Received {
    requests: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl Intake {
    pub(crate) fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, received: Mutex::default() }
    }

    /// Waits for room for the entries `first..first + count`, and counts their size.
    pub(crate) async fn admit(
        &self,
        raft: &RaftHandle,
        first: u64,
        count: u32,
        bytes: usize,
    ) -> Result<(), ServiceError> {
        let begun = Instant::now();
        // Entries for a stalled log would only wait in memory.
        while raft.standing().has_log_stalled() || self.is_full(raft) {
            if begun.elapsed() >= LONGEST_DELAY {
                return Err(unavailable("this server has not stored and applied the earlier entries yet"));
            }
            tokio::time::sleep(INTERVAL).await;
        }
        self.received.lock().add(first, first.saturating_add(count.into()), bytes);
        Ok(())
    }

    fn is_full(&self, raft: &RaftHandle) -> bool {
        let (applied, committed) = {
            let metrics = raft.raft().metrics();
            let metrics = metrics.borrow_watched();
            (metrics.last_applied.map_or(0, |id| id.index), metrics.local_committed.map_or(0, |id| id.index))
        };
        // Waiting helps only while the state machine has work. Otherwise it may take the next entry to commit the rest.
        self.received.lock().bytes_after(applied) >= self.limit_bytes && applied < committed
    }
}

impl Received {
    /// Counts the entries `first..end`. They replace those that were sent before from the same position on.
    fn add(&mut self, first: u64, end: u64, bytes: usize) {
        while let Some((_, replaced)) = self.requests.back().filter(|(earlier, _)| *earlier > first) {
            self.bytes -= replaced;
            self.requests.pop_back();
        }
        self.requests.push_back((end, bytes));
        self.bytes += bytes;
    }

    fn bytes_after(&mut self, applied: u64) -> usize {
        while let Some((_, done)) = self.requests.front().filter(|(end, _)| *end <= applied + 1) {
            self.bytes -= done;
            self.requests.pop_front();
        }
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_count_once_and_until_they_are_applied() {
        let mut received = Received::default();
        received.add(1, 3, 20);
        received.add(3, 4, 5);
        received.add(3, 5, 7);
        assert_eq!([1, 2, 3, 4].map(|applied| received.bytes_after(applied)), [27, 7, 7, 0]);
    }
}
