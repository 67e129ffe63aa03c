//! Paces a process's search for a new leader. If thousands of processes connected to the remaining metadata servers at
//! once, all their handshakes would time out. Chunk servers and idle clients therefore spread their attempts over a
//! period that grows with the cluster. A client that is in use never waits.

use std::net::SocketAddr;
use std::ops::Range;

use cairn_proto::spread::Spread;
use tokio::sync::watch;

/// What the tasks of a process share about the search. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct LeaderSearch {
    spread: watch::Sender<Spread>,
    found: watch::Sender<Option<SocketAddr>>,
}

impl LeaderSearch {
    /// Sets the period over which attempts are spread. The default period ends all pauses at once.
    pub fn set_spread(&self, spread: Spread) {
        self.spread.send_if_modified(|old| std::mem::replace(old, spread) != spread);
    }

    /// Returns the period over which attempts are spread.
    pub fn spread(&self) -> Spread {
        *self.spread.borrow()
    }

    /// Returns the server that has most recently responded as the leader.
    pub fn found(&self) -> Option<SocketAddr> {
        *self.found.borrow()
    }

    pub(super) fn set_found(&self, leader: SocketAddr) {
        self.found.send_replace(Some(leader));
    }

    /// Waits for a random part of the search time.
    pub(super) async fn before_attempt(&self) {
        self.pause(0.0..1.0).await;
    }

    /// Waits until another request of the process has reached the leader, so that a task which can wait needs no
    /// connection to any other server. Gives up after two to three search times.
    pub async fn after_regular_requests(&self) {
        let mut found = self.found.subscribe();
        tokio::select! {
            biased;
            () = self.pause(2.0..3.0) => {}
            _ = found.changed() => {}
        }
    }

    async fn pause(&self, factors: Range<f64>) {
        let time = self.spread().search_time();
        if !time.is_zero() {
            let (pause, mut spread) = (time.mul_f64(rand::random_range(factors)), self.spread.subscribe());
            let _ = tokio::time::timeout(pause, spread.wait_for(|spread| spread.search_time().is_zero())).await;
        }
    }
}
