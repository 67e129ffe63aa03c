//! The worker that carries changes of the usage in very deep trees to the root.

use std::time::Duration;

use cairn_proto::tunables::tunables;

use crate::leader::context::broken;
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::usage::reports;

/// The pace while there is work. The work is throttled because its load slows down applications.
const BUSY_PACE: Next = Next::Throttled { factor: 1, min: Duration::from_millis(2) };

/// Takes one step of the count in each run.
pub(crate) struct UsageCount;

impl Worker for UsageCount {
    const NAME: &'static str = "usage-count";
    const TASK: &'static str = "count the usage of directories";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, .. }: &Term) -> Result<Next, Failure> {
        if !reports::is_behind(&*context.group.view()).map_err(broken)? {
            return Ok(Next::Idle);
        }
        context.propose(Action::CountUsage { limit: tunables().usage_batch }).await?;
        Ok(BUSY_PACE)
    }
}
