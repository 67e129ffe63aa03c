//! What the stand-ins have sent and received.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::ids::TableEpoch;
use parking_lot::Mutex;

use crate::replicas::Replicas;

/// The counts of one period.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// For each kind of request in either direction, the number of requests and the bytes that the leader has sent.
    pub requests: BTreeMap<&'static str, (u64, u64)>,
    /// The number of requests that have failed.
    pub failures: u64,
    /// The longest wait for the response to a keep-alive.
    pub slowest_keep_alive: Duration,
    /// The longest wait for the result of a change.
    pub slowest_change: Duration,
    /// The number of replicas that were deleted on the leader's order.
    pub deleted_replicas: u64,
    /// How late each expiry of a test timer was. Late timers mean that the stand-ins lacked processor time.
    pub lateness: Vec<Duration>,
}

impl Tally {
    /// Returns the number of requests of one kind, and the bytes that the leader has sent for them.
    pub fn of(&self, kind: &str) -> (u64, u64) {
        self.requests.get(kind).copied().unwrap_or_default()
    }

    /// Works like [`Self::of`] for all kinds together.
    pub fn total(&self) -> (u64, u64) {
        self.requests.values().fold((0, 0), |sum, kind| (sum.0 + kind.0, sum.1 + kind.1))
    }
}

/// The counters that all stand-ins share.
#[derive(Default)]
pub struct Counts {
    pub(crate) tally: Mutex<Tally>,
    /// The newest epoch of the partition table that a heartbeat has announced.
    pub(crate) table: Mutex<TableEpoch>,
    /// The number of chunk servers that have registered.
    pub(crate) servers: Mutex<usize>,
    pub(crate) replicas: Replicas,
}

impl Counts {
    /// Returns the counts since the previous call.
    pub fn take(&self) -> Tally {
        std::mem::take(&mut self.tally.lock())
    }

    /// Returns the counts since the last call of [`Self::take`].
    pub fn peek(&self) -> Tally {
        self.tally.lock().clone()
    }

    /// Returns the newest known epoch of the partition table.
    pub fn table(&self) -> TableEpoch {
        *self.table.lock()
    }

    pub(crate) fn note(&self, kind: &'static str, bytes: usize) {
        let mut tally = self.tally.lock();
        let counted = tally.requests.entry(kind).or_default();
        *counted = (counted.0 + 1, counted.1 + bytes as u64);
    }
}
