//! Serves the reads of clients in snapshots. A snapshot never changes, so these reads need no lease. They have no bound
//! on the records that they examine, so they run outside the threads that handle requests.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, SessionId, SnapshotId};
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::name::Name;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::{MetadataReply, Mutation, Query};
use cairn_proto::protocol::snapshot_changes::{ChangeCursor, Comparison};
use cairn_proto::protocol::{FsError, ServiceError};
use tokio::time::Instant;

use super::scope;
use crate::errors::{internal, invalid};
use crate::leader::context::{Context, broken, require_session};
use crate::leader::leadership::Leader;
use crate::namespace::cluster;
use crate::namespace::command::{Action, SourceExtents};
use crate::namespace::snapshots::{SnapshotView, changes, reads};
use crate::storage::ReadView;

/// Lists the snapshots in the `.snapshots` directory of a directory.
pub(super) async fn list(
    context: &Context,
    leader: Arc<Leader>,
    (session, grant): (SessionId, Grant),
    directory: InodeId,
    of_ancestors: bool,
    name: Option<Name>,
) -> Result<MetadataReply, ServiceError> {
    read_for(context, session, move |view| {
        let cache = &leader.access.locations.in_snapshots;
        let visible = reads::visible_in((view, cache), directory, grant.folder, of_ancestors, name.as_ref());
        visible.map(MetadataReply::Snapshots).map_err(broken)
    })
    .await
}

/// Performs a query in a snapshot.
pub(super) async fn query(
    context: &Context,
    leader: Arc<Leader>,
    (session, grant): (SessionId, Grant),
    snapshot: SnapshotId,
    mut query: Query,
) -> Result<MetadataReply, ServiceError> {
    let Some(inode) = query.inode().filter(|_| !matches!(query, Query::LockInTheWay { .. })) else {
        return Err(invalid("this query cannot be answered in a snapshot"));
    };
    read_for(context, session, move |live| {
        let cache = &leader.access.locations.in_snapshots;
        let answer = match SnapshotView::open(live, snapshot).map_err(broken)?.map(|view| view.with_cache(cache)) {
            Some(view) if view.is_visible(inode, grant.folder).map_err(broken)? => {
                scope::admit_in_past(&view, &leader, (session, grant), &mut query)?;
                reads::answer(&view, grant.folder, &query).map_err(broken)?
            }
            _ => Err(FsError::Stale),
        };
        Ok(MetadataReply::Answered { answer, sequence: cluster::commit_sequence(live).map_err(broken)?, grant: None })
    })
    .await
}

/// Returns a page of the changes between two snapshots.
pub(super) async fn compare(
    context: &Context,
    leader: Arc<Leader>,
    (session, grant): (SessionId, Grant),
    comparison: Comparison,
    from: ChangeCursor,
) -> Result<MetadataReply, ServiceError> {
    read_for(context, session, move |live| {
        let page = changes::page((live, &leader.access.locations.in_snapshots), grant.folder, comparison, from);
        page.map(MetadataReply::Changes).map_err(broken)
    })
    .await
}

/// Returns the locations of inodes in a subtree of a snapshot.
pub(super) async fn locate(
    context: &Context,
    leader: Arc<Leader>,
    (session, grant): (SessionId, Grant),
    subtree: (SnapshotId, InodeId),
    inodes: Vec<InodeId>,
) -> Result<MetadataReply, ServiceError> {
    read_for(context, session, move |live| {
        let located = changes::locate((live, &leader.access.locations.in_snapshots), grant.folder, subtree, &inodes);
        located.map(MetadataReply::Located).map_err(broken)
    })
    .await
}

/// If an admitted mutation copies out of a snapshot, finds the extents that it shares, so that the state machine does
/// not have to search for them.
pub(super) async fn find_source(context: &Context, mutation: &Mutation) -> Result<Option<SourceExtents>, ServiceError> {
    let Mutation::CopyFromSnapshot { snapshot, source, source_offset, length, .. } = *mutation else { return Ok(None) };
    let live = context.group.view();
    let find = move || reads::source_extents(&*live, (snapshot, source), source_offset, length);
    cairn_runtime::blocking::run(find).await.map_err(internal)?.map_err(broken)
}

/// Adds the result of [`find_source`] to the command for a mutation.
pub(super) fn with_source(action: Action, source: Option<&SourceExtents>) -> Action {
    match (action, source) {
        (Action::Mutate { stamp, mutation, pinned, .. }, Some(source)) => {
            Action::CopyFromSnapshot { stamp, mutation, pinned, source: source.clone() }
        }
        (action, _) => action,
    }
}

/// Performs a linearizable read for a session that has not ended.
pub(super) async fn read_for<T: Send + 'static>(
    context: &Context,
    session: SessionId,
    read: impl FnOnce(&dyn ReadView) -> Result<T, ServiceError> + Send + 'static,
) -> Result<T, ServiceError> {
    let permit = context.unbounded_reads.enter(session, Instant::now() + ATTEMPT_TIMEOUT).await?;
    let view = context.fresh_view().await?;
    require_session(&*view, session)?;
    permit.run(move || read(&*view)).await
}
