//! A slow machine must not stall the others. While one machine is slow or has little bandwidth, and there is no other
//! fault, the programs on the other mounts wait only for a bounded time.
//!
//! The time in which the simulator itself holds back a commit does not count. That applies to the commits of every
//! client, because a call may need a lease that another client can release only after its commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// The limit for one call. A leader notices within a few seconds that it is slow, and a client buffers only what its
/// link can send in three seconds.
const LONGEST: Duration = Duration::from_secs(10);

/// Measures how long the calls of all clients wait.
#[derive(Default)]
pub(crate) struct Waits {
    /// Each commit that is being held back owns a clone of this.
    delays: Arc<()>,
    clock: Mutex<Moment>,
    /// The longest wait of each client.
    longest: Mutex<BTreeMap<u32, Duration>>,
}

/// A moment in the world's time. The clocks of the machines drift, so they cannot be compared.
#[derive(Clone, Copy, Default)]
pub(crate) struct Moment {
    elapsed: Duration,
    /// The part of `elapsed` in which at least one commit was held back.
    held: Duration,
}

impl Waits {
    /// Records that a commit is held back until the result is dropped.
    #[must_use]
    pub(crate) fn begin_delay(&self) -> Arc<()> {
        self.delays.clone()
    }

    /// Advances the world's time.
    pub(crate) fn pass(&self, time: Duration) {
        let mut clock = self.clock.lock();
        clock.elapsed += time;
        if Arc::strong_count(&self.delays) > 1 {
            clock.held += time;
        }
    }

    pub(crate) fn now(&self) -> Moment {
        *self.clock.lock()
    }

    /// Records the end of a call. A call that has timed out counts in full, because it might never have returned.
    pub(crate) fn ended(&self, client: u32, begun: Moment, has_timed_out: bool) {
        let now = self.now();
        let held = if has_timed_out { Duration::ZERO } else { now.held - begun.held };
        let mut clients = self.longest.lock();
        let longest = clients.entry(client).or_default();
        *longest = (now.elapsed - begun.elapsed - held).max(*longest);
    }

    /// Returns the longest wait of these clients.
    pub(crate) fn longest(&self, clients: &[u32]) -> Duration {
        let longest = self.longest.lock();
        clients.iter().filter_map(|client| longest.get(client)).max().copied().unwrap_or_default()
    }
}

/// Returns a violation if that wait exceeded the limit.
pub(crate) fn violation(longest: Duration) -> Option<String> {
    (longest > LONGEST).then(|| format!("bounded waiting: a mount that was well waited {longest:?}"))
}
