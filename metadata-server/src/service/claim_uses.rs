//! Records the uses of claimed inodes that involve no mutation: reads, and rollbacks that leave a file as it is. Only the
//! first such use of a claimed inode or name costs a Raft entry.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query, QueryResult};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;

use crate::leader::context::{Context, broken};
use crate::namespace::claims;
use crate::namespace::command::{Action, Use};
use crate::storage::ReadView;

/// Records uses in the claims of other sessions. Returns whether any was new. Those sessions may then have stored their
/// changes in the meantime, so a read must be repeated.
pub(super) async fn record(
    context: &Context,
    view: &(dyn ReadView + Send + Sync),
    session: SessionId,
    uses: Vec<(InodeId, Use)>,
) -> Result<bool, ServiceError> {
    let new = claims::unrecorded(view, session, uses).map_err(broken)?;
    if new.is_empty() {
        return Ok(false);
    }
    for uses in new.chunks(tunables().leases_per_message) {
        context.propose(Action::UseClaimed { session, uses: uses.to_vec() }).await?;
    }
    Ok(true)
}

/// Returns the reads of the files whose attributes a response shows.
pub(super) fn of_files<'a>(shown: impl IntoIterator<Item = &'a Attributes>) -> Vec<(InodeId, Use)> {
    shown.into_iter().filter(|shown| shown.kind == NodeKind::File).map(|file| (file.inode, Use::Read)).collect()
}

/// Returns the files and the names that the response to a query shows.
pub(super) fn of_query(query: &Query, answer: &Result<QueryResult, FsError>) -> Vec<(InodeId, Use)> {
    let mut uses = match answer {
        Ok(QueryResult::Attributes(shown)) => of_files([shown]),
        Ok(QueryResult::Entries { entries, .. }) => {
            of_files(entries.iter().filter_map(|entry| entry.attributes.as_ref()))
        }
        Ok(QueryResult::Scanned { entries, .. }) => {
            of_files(entries.iter().filter_map(|entry| entry.state.as_ref().map(|(shown, _)| shown)))
        }
        Ok(QueryResult::Files(files)) => of_files(files.iter().map(|(shown, _)| shown)),
        _ => Vec::new(),
    };
    if let Query::Lookups { parent, names, for_removal: false, .. } = query {
        uses.extend(names.iter().map(|name| (*parent, Use::Lookup(name.clone()))));
    }
    uses.extend(match query {
        Query::Lookup { parent, name } => Some((*parent, Use::Lookup(name.clone()))),
        Query::ReadDirectory { inode, .. }
        | Query::Neighbors { parent: inode, .. }
        | Query::Scan { directory: inode, .. }
        | Query::Extents { inode, .. }
        | Query::SomeExtents { inode, .. }
        | Query::Contents { inode, .. } => Some((*inode, Use::Read)),
        Query::Attributes { .. }
        | Query::Lookups { .. }
        | Query::Files { .. }
        | Query::ReadLink { .. }
        | Query::Xattr { .. }
        | Query::Xattrs { .. }
        | Query::Statfs
        | Query::Parent { .. }
        | Query::LockInTheWay { .. }
        | Query::KeptForReaders { .. }
        | Query::LiesWithin { .. }
        | Query::UploadHolders { .. } => None,
    });
    uses
}
