//! The worker that recalls the exclusive leases in directories whose quota is full, and all of them while the metadata
//! servers are short of space. Nothing that a client has acknowledged under such a lease can be refused. Without the
//! lease, the client asks the leader before each call returns.

use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;
use tokio::time::Instant;

use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::sessions::mutation_fence::recall_without_waiting;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::cluster;
use crate::namespace::usage::reports;
use crate::storage::{ReadView, StorageError};
use crate::write_reserve::Level;

/// The delay after a run that has found leases. The operation logs that the clients then send may create further
/// leases.
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
/// The time by which a recall precedes the response to a commit, so that the client has acted on the recall first.
const RECALL_HEAD_START: Duration = Duration::from_millis(20);

/// The exclusive leases that must go.
#[derive(Clone, Copy)]
enum Unwanted {
    All,
    InFullQuotas,
}

impl Unwanted {
    fn now(context: &Context, leader: &Leader) -> Result<Option<Self>, ServiceError> {
        if leader.metadata_space.level(context) != Level::Ample {
            return Ok(Some(Self::All));
        }
        Ok(reports::may_forbid_leases(&*context.group.view()).map_err(broken)?.then_some(Self::InFullQuotas))
    }

    /// Recalls the leases, and returns whether there were any.
    async fn recall(self, context: &Context, leader: &Leader) -> Result<bool, ServiceError> {
        let view = context.group.view();
        let held = read_state(move || match self {
            Self::All => cluster::held_within(&*view, InodeId::ROOT),
            Self::InFullQuotas => reports::leases_to_withdraw(&*view),
        })
        .await?;
        recall_without_waiting(context, leader, &held).await.map(|()| !held.is_empty())
    }

    /// Returns those of the inodes on which a session holds such a lease.
    fn among(self, view: &dyn ReadView, session: SessionId, inodes: &[InodeId]) -> Result<Vec<InodeId>, StorageError> {
        let if_held = |inode: &InodeId| {
            let holder = cluster::exclusive_holder(view, *inode);
            holder.map(|holder| (holder == Some(session)).then_some(*inode)).transpose()
        };
        match self {
            Self::All => inodes.iter().filter_map(if_held).collect(),
            Self::InFullQuotas => reports::forbidden_leases_among(view, session, inodes),
        }
    }
}

/// Recalls the leases that exist at the start of a run. The worker does not wait for the holders, so a frozen client
/// keeps its leases and delays no other client's recall.
pub(crate) struct LeaseWithdrawal;

impl Worker for LeaseWithdrawal {
    const NAME: &'static str = "quota-leases";
    const TASK: &'static str = "recall the exclusive leases that a full quota or full metadata disks rule out";
    const INTERVAL: Duration = Duration::from_millis(250);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let began = Instant::now();
        let Some(unwanted) = Unwanted::now(context, leader)? else { return Ok(Next::Idle) };
        let has_found = unwanted.recall(context, leader).await?;
        // A quota can stay full for long, and the search reads every exclusive lease of the cluster.
        let interval = if has_found { BUSY_INTERVAL } else { Self::INTERVAL };
        Ok(Next::After(interval.max(began.elapsed() * 4)))
    }
}

/// Runs before the response to a mutation in which a session may have stored buffered changes to these inodes. The
/// response frees the client's buffer. If no room is left now, the client must not fill that buffer again, so the
/// leases cannot wait for the worker's next run.
pub(crate) async fn before_response(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    changed: Vec<InodeId>,
) -> Result<(), ServiceError> {
    if changed.is_empty() {
        return Ok(());
    }
    let Some(unwanted) = Unwanted::now(context, leader)? else { return Ok(()) };
    let view = context.group.view();
    let forbidden = read_state(move || unwanted.among(&*view, session, &changed)).await?;
    if forbidden.is_empty() {
        return Ok(());
    }
    if !leader.leases.with(|table| forbidden.iter().all(|inode| table.is_recalling(session, *inode))) {
        unwanted.recall(context, leader).await?;
    }
    tokio::time::sleep(RECALL_HEAD_START).await;
    Ok(())
}
