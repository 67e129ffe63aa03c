//! The worker that recalls the exclusive leases in directories whose quota is full. A quota cannot refuse what a client
//! has acknowledged under such a lease. Without the lease, the client asks the leader before each call returns.

use std::time::Duration;

use cairn_proto::limits::SESSION_TIMEOUT;
use tokio::time::Instant;

use crate::leader::context::{broken, read_state};
use crate::leader::leadership::Term;
use crate::leader::sessions::mutation_fence::recall_all;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::usage::reports;

/// Recalls the leases that exist at the start of a run.
pub(crate) struct LeaseWithdrawal;

impl Worker for LeaseWithdrawal {
    const NAME: &'static str = "quota-leases";
    const TASK: &'static str = "recall the exclusive leases in directories whose quota is full";
    const INTERVAL: Duration = Duration::from_millis(250);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let (view, began) = (context.group.view(), Instant::now());
        if !reports::is_any_quota_full(&*view).map_err(broken)? {
            return Ok(Next::Idle);
        }
        let held = read_state(move || reports::leases_to_withdraw(&*view)).await?;
        if held.is_empty() {
            // A quota can stay full for long, and the search reads every exclusive lease of the cluster.
            return Ok(Next::After(Self::INTERVAL.max(began.elapsed() * 4)));
        }
        recall_all(context, leader, began + SESSION_TIMEOUT, held).await.map_err(Failure::expected)?;
        // The operation logs that the clients have just sent may have created further leases.
        Ok(Next::After(Duration::from_millis(1)))
    }
}
