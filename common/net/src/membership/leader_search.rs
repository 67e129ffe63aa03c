//! Paces a process's search for a new leader. If thousands of processes connected to the remaining metadata servers at
//! once, all their handshakes would time out. Chunk servers and idle clients therefore spread their attempts over a
//! period that grows with the cluster. A client that is in use never waits.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use cairn_proto::spread::Spread;
use parking_lot::Mutex;
use tokio::sync::watch;

/// What the tasks of a process share about the search. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct LeaderSearch {
    spread: watch::Sender<Spread>,
    found: Arc<Mutex<Option<SocketAddr>>>,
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
        *self.found.lock()
    }

    pub(super) fn set_found(&self, leader: SocketAddr) {
        *self.found.lock() = Some(leader);
    }

    /// Waits for a random part of the period.
    pub(super) async fn before_attempt(&self) {
        self.pause(0.0..1.0).await;
    }

    /// Waits for one to two periods. The process's regular requests usually find the leader in this time, so a task that
    /// can wait needs no connection to another server.
    pub async fn after_regular_requests(&self) {
        self.pause(1.0..2.0).await;
    }

    async fn pause(&self, periods: Range<f64>) {
        let period = self.spread().period();
        if !period.is_zero() {
            let (pause, mut spread) = (period.mul_f64(rand::random_range(periods)), self.spread.subscribe());
            let _ = tokio::time::timeout(pause, spread.wait_for(|spread| spread.period().is_zero())).await;
        }
    }
}
