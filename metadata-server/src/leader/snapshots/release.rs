//! The worker that removes, in small steps, the old versions that only deleted snapshots needed.

use std::time::Duration;

use crate::leader::context::{broken, read_state};
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::snapshots::{catalog, release_step};

/// The pace while there are versions to examine. The work is throttled because its load slows down applications.
const BUSY_PACE: Next = Next::Throttled { factor: 2, min: Duration::from_millis(10) };

/// Examines one batch of old versions in each run.
pub(crate) struct HistoryRelease;

impl Worker for HistoryRelease {
    const NAME: &'static str = "snapshot-release";
    const TASK: &'static str = "remove the old versions that only deleted snapshots needed";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, .. }: &Term) -> Result<Next, Failure> {
        let view = context.group.view();
        if !catalog::is_releasing(&*view).map_err(broken)? {
            return Ok(Next::Idle);
        }
        let limit = read_state(move || release_step::next_limit(&*view)).await?;
        context.propose(Action::ReleaseHistory { limit }).await?;
        Ok(BUSY_PACE)
    }
}
