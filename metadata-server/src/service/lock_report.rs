//! Lock reports for `cairnctl locks`.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_proto::limits::MAX_LOCKS_PER_REPORT;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::LockReport;
use cairn_proto::protocol::locks::LockOwner;

use tokio::time::Instant;

use super::lease_report::{RECALL_TIMEOUT, resolve};
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::recall_all;
use crate::namespace::{cluster, locks};

/// Returns the locks on a path, or all locks that the cluster knows.
pub(super) async fn report(
    context: &Context,
    leader: &Arc<Leader>,
    path: Option<&[u8]>,
) -> Result<LockReport, ServiceError> {
    let inode = match path {
        Some(path) => Some(resolve(context, leader, path).await?),
        None => None,
    };
    let mut view = context.fresh_view().await?;
    if let Some(inode) = inode
        && let Some(holder) = cluster::exclusive_holder(&*view, inode).map_err(broken)?
    {
        recall_all(context, leader, Instant::now() + RECALL_TIMEOUT, vec![(inode, holder)]).await?;
        view = context.fresh_view().await?;
    }
    let mut held: Vec<_> = match inode {
        Some(inode) => locks::held(&*view, inode).map(|held| held.into_iter().map(|lock| (inode, lock)).collect()),
        None => locks::all(&*view, MAX_LOCKS_PER_REPORT + 1),
    }
    .map_err(broken)?;
    let mut waiting = leader.locks.waiting(inode);
    let more = held.len().max(waiting.len()) > MAX_LOCKS_PER_REPORT;
    held.truncate(MAX_LOCKS_PER_REPORT);
    // A retained lock must not look like an application's.
    held.iter_mut().filter(|(_, lock)| lock.owner.is_retained()).for_each(|(_, lock)| lock.owner = LockOwner::RETAINED);
    waiting.truncate(MAX_LOCKS_PER_REPORT);
    let named = held.iter().map(|(_, lock)| lock.session).chain(waiting.iter().map(|(session, _)| *session));
    let mut clients = Vec::new();
    for session in named.collect::<BTreeSet<_>>() {
        if let Some(record) = cluster::session(&*view, session).map_err(broken)? {
            clients.push((session, record.client));
        }
    }
    Ok(LockReport { held, waiting, clients, more })
}
