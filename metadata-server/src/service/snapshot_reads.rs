//! Serves the reads of clients in snapshots. A snapshot never changes, so these reads need no lease. They have no bound
//! on the records that they examine, so they run outside the threads that handle requests.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, SessionId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::{MetadataReply, Query};
use cairn_proto::protocol::{FsError, ServiceError};

use super::scope;
use crate::errors::{internal, invalid};
use crate::leader::context::{Context, broken, require_session};
use crate::leader::leadership::Leader;
use crate::namespace::cluster;
use crate::namespace::snapshots::{SnapshotView, reads};
use crate::storage::ReadView;

/// Lists the snapshots in the `.snapshots` directory of a directory.
pub(super) async fn list(
    context: &Context,
    (session, grant): (SessionId, Grant),
    directory: InodeId,
    of_ancestors: bool,
    name: Option<Name>,
) -> Result<MetadataReply, ServiceError> {
    read_for(context, session, move |view| {
        let visible = reads::visible_in(view, directory, grant.folder, of_ancestors, name.as_ref());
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
        let answer = match SnapshotView::open(live, snapshot).map_err(broken)? {
            Some(view) if view.is_visible(inode, grant.folder).map_err(broken)? => {
                scope::admit_in_snapshot(&view, &leader, (session, grant), &mut query)?;
                reads::answer(&view, grant.folder, &query).map_err(broken)?
            }
            _ => Err(FsError::Stale),
        };
        Ok(MetadataReply::Answered { answer, sequence: cluster::commit_sequence(live).map_err(broken)?, grant: None })
    })
    .await
}

/// Performs a linearizable read for a session that has not ended.
pub(super) async fn read_for<T: Send + 'static>(
    context: &Context,
    session: SessionId,
    read: impl FnOnce(&dyn ReadView) -> Result<T, ServiceError> + Send + 'static,
) -> Result<T, ServiceError> {
    let view = context.fresh_view().await?;
    require_session(&*view, session)?;
    let done = cairn_runtime::blocking::run(move || read(&*view)).await;
    done.map_err(|error| internal(format!("cannot read the metadata: {error}")))?
}
