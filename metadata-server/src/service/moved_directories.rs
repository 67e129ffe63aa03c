//! Handles renames that move a directory out of a client's reach. A grant can restrict a client to one subtree, and a
//! rename can move a directory out of that subtree. The client may have reported changes in the moved directory as
//! successful without having sent them to the leader. The leader would reject these changes after the move, so the
//! client must send them before the move.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::metadata::{MetadataRequest, Mutation, NodeKind, Query, QueryResult, RenameMode};

use super::queries::recall_exclusive;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::WaitLimit;
use crate::namespace::{self, access, cluster};
use crate::storage::{ReadView, StorageError};

/// Waits until the clients that lose access through this request have sent their operation logs.
pub(super) async fn flush_holders(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    message: &MetadataRequest,
) -> Result<(), ServiceError> {
    let MetadataRequest::Mutate { stamp, mutation, .. } = message else { return Ok(()) };
    if !matches!(mutation, Mutation::Rename { parent, new_parent, .. } if parent != new_parent) {
        return Ok(());
    }
    let holders = holders(&*context.group.view(), leader, mutation).map_err(broken)?;
    for (holder, directory) in holders.into_iter().filter(|(holder, _)| *holder != stamp.session) {
        recall_exclusive(context, leader, wait_limit, stamp.session, directory, holder).await?;
    }
    Ok(())
}

/// Returns the sessions that lose access, each with one directory that is delegated to the session. One directory is
/// enough, because the recall of any delegation makes a client with such a grant release all its delegations.
fn holders(view: &dyn ReadView, leader: &Leader, rename: &Mutation) -> Result<Vec<(SessionId, InodeId)>, StorageError> {
    let mut losers = Vec::new();
    for (from, to) in directory_moves(view, rename)? {
        for (certificate, grant, _) in access::grants(view)? {
            if let Some(grant) = grant
                && leader.access.locations.lies_within(view, from, grant.folder)?
                && !leader.access.locations.lies_within(view, to, grant.folder)?
            {
                losers.push(certificate);
            }
        }
    }
    let mut holders = Vec::new();
    if !losers.is_empty() {
        for session in cluster::sessions(view)?.into_iter().map(|record| record.session) {
            if access::session_owner(view, session)?.is_some_and(|owner| losers.contains(&owner)) {
                let held = cluster::delegated_directory(view, session, &|_| Ok(true))?;
                holders.extend(held.map(|directory| (session, directory)));
            }
        }
    }
    Ok(holders)
}

/// Returns the old and the new parent of each directory that a rename moves.
fn directory_moves(view: &dyn ReadView, rename: &Mutation) -> Result<Vec<(InodeId, InodeId)>, StorageError> {
    let Mutation::Rename { parent, name, new_parent, new_name, mode } = rename else { return Ok(Vec::new()) };
    let back = (*mode == RenameMode::Exchange).then_some((*new_parent, new_name, *parent));
    let mut moves = Vec::new();
    for (from, name, to) in std::iter::once((*parent, name, *new_parent)).chain(back) {
        let found = namespace::answer(view, &Query::Lookup { parent: from, name: name.clone() })?;
        if matches!(found, Ok(QueryResult::Attributes(moved)) if moved.kind == NodeKind::Directory) {
            moves.push((from, to));
        }
    }
    Ok(moves)
}
