//! Handles requests for inodes that another client has created locally but has not sent to the leader yet. An
//! application on that client may have passed the inode numbers to other machines. Those machines must be able to
//! access the inodes, because the effect of every completed system call must be visible on all clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;
use tokio::time::Instant;

use super::queries::recall_exclusive;
use crate::errors::unavailable;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::{MutationFence, WaitLimit};
use crate::lease::Need;
use crate::namespace::{self, cluster};
use crate::storage::{ReadView, StorageError};

/// The leader does not know the given inodes. This function finds the clients that may have created the inodes, and
/// asks each client to send its operation log. The requesting session may access only the directory `granted` and its
/// subtree, so no lease outside that subtree is recalled.
pub(super) async fn flush_creators(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    (session, granted): (SessionId, InodeId),
    absent: &[InodeId],
) -> Result<(), ServiceError> {
    // One recall is usually enough. But its release may have begun before the inode was created in another directory.
    let mut recalled = BTreeSet::new();
    for inode in absent {
        loop {
            let found = creator(&*context.group.view(), leader, (session, granted), *inode, &recalled);
            let Some((creator, directory)) = found.map_err(broken)? else { break };
            if Instant::now() >= wait_limit.deadline {
                return Err(unavailable("another client keeps creating directories"));
            }
            recall_exclusive(context, leader, wait_limit, session, directory, creator).await?;
            recalled.insert(directory);
        }
    }
    if recalled.is_empty() {
        return Ok(());
    }
    // The creator may still have the delegation of a new file's directory. The recall of the file's own lease tells it
    // that another client knows the file, which it may then no longer change locally.
    let mut sent = Vec::new();
    for inode in absent {
        let view = context.group.view();
        if namespace::exists(&*view, *inode).map_err(broken)?
            && leader.access.locations.lies_within(&*view, *inode, granted).map_err(broken)?
        {
            sent.push(*inode);
        }
    }
    let mut fence = MutationFence::begin(leader, session, |table, id| {
        let (view, now) = (context.group.view(), context.clock.monotonic());
        for inode in sent {
            let exclusive = cluster::exclusive_holder(&*view, inode).map_err(broken)?;
            let need = Need { inode, change: true, exclusive, last_name: false, suspended: true, open: false };
            table.need(id, &[need], now);
        }
        Ok(table.poll(id, now))
    })?;
    fence.ready(context, wait_limit).await.map(drop)
}

/// Returns the session that may have created an inode, and a directory that is delegated to that session and has
/// not been `recalled` yet. Recalling one delegation makes the client send its whole operation log.
fn creator(
    view: &dyn ReadView,
    leader: &Leader,
    (session, granted): (SessionId, InodeId),
    inode: InodeId,
    recalled: &BTreeSet<InodeId>,
) -> Result<Option<(SessionId, InodeId)>, StorageError> {
    let Some(creator) = cluster::reserved_by(view, inode)?.filter(|creator| *creator != session) else {
        return Ok(None);
    };
    let is_wanted = |directory| -> Result<bool, StorageError> {
        Ok(!recalled.contains(&directory) && leader.access.locations.lies_within(view, directory, granted)?)
    };
    Ok(cluster::delegated_directory(view, creator, &is_wanted)?.map(|directory| (creator, directory)))
}
