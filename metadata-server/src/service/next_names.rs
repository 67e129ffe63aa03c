//! Recalls the leases on the names that a client expects to use next ([`Query::Lookups`]). The recalls then share their
//! messages and commits, and the application does not wait for each of them. No guarantee depends on this module.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Query, QueryResult};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;

use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::{MutationFence, WaitLimit, still_held};
use crate::lease::Need;
use crate::namespace;
use crate::namespace::cluster::other_exclusive_holder;
use crate::storage::{ReadView, StorageError};

/// If another session holds the first name's exclusive lease, waits until it has released those of the next names. The
/// application has then caught up with a writer, and will need its other files too. A mere guess disturbs no writer.
pub(super) async fn recall_writer(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    session: SessionId,
    query: &Query,
) -> Result<(), ServiceError> {
    let Query::Lookups { parent, names, attributes: true, .. } = query else { return Ok(()) };
    let (view, parent) = (context.group.view(), *parent);
    let first = held(&*view, session, parent, Vec::from_iter(names.first().cloned())).map_err(broken)?;
    let Some(&(_, writer)) = first.first() else { return Ok(()) };
    let (names, limits) = (names.clone(), tunables());
    let mut files = read_state(move || limits.during(|| held(&*view, session, parent, names))).await?;
    files.retain(|(_, holder)| *holder == writer);
    files.truncate(tunables().files_per_query);
    let mut fence = MutationFence::begin(leader, session, |table, id| {
        let now = context.clock.monotonic();
        table.need(id, &still_held(&*context.group.view(), &files)?, now);
        Ok(table.poll(id, now))
    })?;
    fence.ready(context, wait_limit).await.map(drop)
}

fn held(
    view: &dyn ReadView,
    session: SessionId,
    parent: InodeId,
    names: Vec<Name>,
) -> Result<Vec<(InodeId, SessionId)>, StorageError> {
    let mut held = Vec::new();
    let query = Query::Lookups { parent, names, attributes: false, for_removal: false };
    if let Ok(QueryResult::Entries { entries, .. }) = namespace::answer(view, &query)? {
        for entry in entries {
            held.extend(other_exclusive_holder(view, session, entry.inode)?.map(|holder| (entry.inode, holder)));
        }
    }
    Ok(held)
}

/// Starts to recall other sessions' shared leases on the entries that a session is going to remove. The holders keep
/// their pages, in case the guess is wrong.
pub(super) fn recall_before_removal(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    query: &Query,
    answer: &Result<QueryResult, FsError>,
) -> Result<(), StorageError> {
    let (Query::Lookups { for_removal: true, .. }, Ok(QueryResult::Entries { entries, .. })) = (query, answer) else {
        return Ok(());
    };
    let (view, mut inodes) = (context.group.view(), Vec::new());
    for entry in entries {
        if other_exclusive_holder(&*view, session, entry.inode)?.is_none() {
            inodes.push(entry.inode);
        }
    }
    let need =
        |inode: InodeId| Need { inode, change: true, exclusive: None, last_name: false, suspended: true, open: false };
    leader.leases.in_pieces(&inodes, |table, piece| {
        let id = table.begin(session);
        table.keep_data(id);
        table.need(id, &Vec::from_iter(piece.iter().copied().map(need)), context.clock.monotonic());
        table.abandon(id);
    });
    Ok(())
}
