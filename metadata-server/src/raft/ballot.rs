//! Decides whether this server may vote. After a restart, a server has forgotten its promise to the leader not to vote,
//! because openraft does not persist the time of the last heartbeat. The server therefore waits `election_min`, which
//! is longer than any leader lease that may rely on that promise.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::Clock;
use cairn_proto::protocol::ServiceError;

use super::options::GroupTimings;

/// Allows voting once enough time has passed since the server started.
pub(super) struct Ballot {
    clock: Arc<dyn Clock>,
    opens: Duration,
}

impl Ballot {
    /// Starts the waiting period. A server without Raft state has promised nothing and does not wait.
    pub(super) fn new(has_past: bool, clock: Arc<dyn Clock>, timings: &GroupTimings) -> Arc<Self> {
        let opens = clock.monotonic() + if has_past { timings.election_min } else { Duration::ZERO };
        Arc::new(Self { clock, opens })
    }

    /// Returns an error while a promise from before the restart may still be in force.
    pub(super) fn check(&self) -> Result<(), ServiceError> {
        if self.clock.monotonic() >= self.opens {
            return Ok(());
        }
        Err(ServiceError::Unavailable {
            reason: "this server has just started and cannot vote yet, because it may have promised its vote to the \
             current leader"
                .into(),
        })
    }
}
