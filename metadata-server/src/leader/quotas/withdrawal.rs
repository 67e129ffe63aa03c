//! The worker that recalls the exclusive leases in directories whose quota is full. A quota cannot refuse what a client
//! has acknowledged under such a lease. Without the lease, the client asks the leader before each call returns.

use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;
use tokio::time::Instant;

use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::sessions::mutation_fence::recall_without_waiting;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::usage::reports;

/// The delay after a run that has found leases. The operation logs that the clients then send may create further
/// leases.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// The time by which a recall precedes the response to a commit, so that the client has acted on the recall first.
const RECALL_HEAD_START: Duration = Duration::from_millis(20);

/// Recalls the leases that exist at the start of a run. The worker does not wait for the holders, so a frozen client
/// keeps its leases and delays no other client's recall.
pub(crate) struct LeaseWithdrawal;

impl Worker for LeaseWithdrawal {
    const NAME: &'static str = "quota-leases";
    const TASK: &'static str = "recall the exclusive leases in directories whose quota is full";
    const INTERVAL: Duration = Duration::from_millis(250);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let (view, began) = (context.group.view(), Instant::now());
        if !reports::may_forbid_leases(&*view).map_err(broken)? {
            return Ok(Next::Idle);
        }
        let held = read_state(move || reports::leases_to_withdraw(&*view)).await?;
        recall_without_waiting(context, leader, &held).await?;
        // A quota can stay full for long, and the search reads every exclusive lease of the cluster.
        let interval = if held.is_empty() { Self::INTERVAL } else { BUSY_INTERVAL };
        Ok(Next::After(interval.max(began.elapsed() * 4)))
    }
}

/// Runs before the response to a mutation in which a session may have stored buffered changes to these inodes. The
/// response frees the client's buffer. If the quota is full now, the client must not fill that buffer again, so the
/// leases cannot wait for the worker's next run.
pub(crate) async fn before_response(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    changed: Vec<InodeId>,
) -> Result<(), ServiceError> {
    if changed.is_empty() || !reports::may_forbid_leases(&*context.group.view()).map_err(broken)? {
        return Ok(());
    }
    let view = context.group.view();
    let forbidden = read_state(move || reports::forbidden_leases_among(&*view, session, &changed)).await?;
    if forbidden.is_empty() {
        return Ok(());
    }
    if !leader.leases.with(|table| forbidden.iter().all(|inode| table.is_recalling(session, *inode))) {
        let view = context.group.view();
        let held = read_state(move || reports::leases_to_withdraw(&*view)).await?;
        recall_without_waiting(context, leader, &held).await?;
    }
    tokio::time::sleep(RECALL_HEAD_START).await;
    Ok(())
}
