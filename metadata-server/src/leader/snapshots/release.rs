//! The worker that removes, in small steps, the old versions that only deleted snapshots needed.

use std::time::Duration;

use cairn_proto::tunables::tunables;

use crate::leader::context::broken;
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::snapshots::catalog;

/// The pace while there are versions to examine. The work is throttled because its load slows down applications.
const BUSY_PACE: Next = Next::Throttled { factor: 2, min: Duration::from_millis(10) };

/// Examines one batch of old versions in each run.
pub(crate) struct HistoryRelease;

impl Worker for HistoryRelease {
    const NAME: &'static str = "snapshot-release";
    const TASK: &'static str = "remove the old versions that only deleted snapshots needed";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, .. }: &Term) -> Result<Next, Failure> {
        if !catalog::is_releasing(&*context.group.view()).map_err(broken)? {
            return Ok(Next::Idle);
        }
        context.propose(Action::ReleaseHistory { limit: tunables().history_release_batch }).await?;
        Ok(BUSY_PACE)
    }
}
