//! Decides whether this server may vote. By acknowledging a heartbeat, a server promises the leader not to vote for
//! some time. The promise is not stored, and openraft renews it after a restart only if the stored vote is a committed
//! one for another server. This module does not rely on that: no restarted server votes until `election_min` has
//! passed. By then, every leader lease that relied on its promise has expired.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::Clock;
use cairn_proto::protocol::ServiceError;

use super::options::GroupTimings;
use crate::errors::unavailable;

/// Allows voting once enough time has passed since the server started.
pub(super) struct Ballot {
    clock: Arc<dyn Clock>,
    opens: Duration,
}

impl Ballot {
    /// Starts the waiting period. A server without Raft state has never followed a leader, and does not wait.
    pub(super) fn new(has_past: bool, clock: Arc<dyn Clock>, timings: &GroupTimings) -> Arc<Self> {
        let opens = clock.monotonic() + if has_past { timings.election_min } else { Duration::ZERO };
        Arc::new(Self { clock, opens })
    }

    /// Returns an error if it is too early to vote. Before its restart, the server may have promised not to vote, and
    /// that promise may still be in force.
    pub(super) fn check(&self) -> Result<(), ServiceError> {
        if self.clock.monotonic() >= self.opens {
            return Ok(());
        }
        Err(unavailable(
            "this server has just started and cannot vote yet, because it may have promised its vote to the \
             current leader",
        ))
    }
}
