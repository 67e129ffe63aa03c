//! What a client sees of snapshots: the entries of a `.snapshots` directory, and the results of queries.

use std::collections::BTreeSet;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Query, QueryResult};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_proto::tunables::tunables;

use super::catalog;
use super::subtree_cache::SubtreeCache;
use super::view::SnapshotView;
use crate::command::SourceExtents;
use crate::storage::{ReadView, StorageError};
use crate::{file_map, queries, read};

/// Returns the snapshots of a directory that a client confined to `granted` may see, oldest first. If `of_ancestors` is
/// set, adds the snapshots of the nearest ancestors that contain the directory. If `only` is given, returns at most the
/// snapshot with that name.
pub fn visible_in(
    (live, cache): (&dyn ReadView, &SubtreeCache),
    directory: InodeId,
    granted: InodeId,
    of_ancestors: bool,
    only: Option<&Name>,
) -> Result<Vec<VisibleSnapshot>, StorageError> {
    let owners = match of_ancestors {
        // The limit keeps the list small enough for one message.
        true => catalog::with_snapshots_above(live, directory, tunables().coverage_directories)?,
        false => Vec::from_iter(read::inode(live, directory)?.map(|_| directory)),
    };
    let (mut visible, mut names) = (Vec::new(), BTreeSet::new());
    for owner in owners {
        for snapshot in catalog::snapshots_of(live, owner)? {
            let Ok(name) = Name::new(snapshot.name) else { continue };
            if only.is_none_or(|only| *only == name)
                && !names.contains(&name)
                && let Some(view) = SnapshotView::open(live, snapshot.id)?.map(|view| view.with_cache(cache))
                && view.is_visible(directory, granted)?
            {
                let mut root = read::named_inode(&view, directory)?.attributes(directory);
                fix_access_time(&mut root);
                names.insert(name.clone());
                visible.push(VisibleSnapshot {
                    id: snapshot.id,
                    name,
                    uuid: snapshot.uuid,
                    created: snapshot.created,
                    root,
                });
            }
        }
    }
    visible.sort_by_key(|snapshot| snapshot.id);
    Ok(visible)
}

/// Executes a query about an inode that is visible to a client confined to `granted`.
pub fn answer(
    view: &SnapshotView<'_>,
    granted: InodeId,
    query: &Query,
) -> Result<Result<QueryResult, FsError>, StorageError> {
    let mut answer = match *query {
        // Nothing above these two directories may be seen.
        Query::Parent { inode } if inode == view.directory() || inode == granted => {
            queries::answer(view, &Query::Attributes { inode })?
        }
        _ => queries::answer(view, query)?,
    };
    match &mut answer {
        Ok(QueryResult::Attributes(attributes)) => fix_access_time(attributes),
        Ok(QueryResult::Entries { entries, .. }) => {
            entries.iter_mut().flat_map(|entry| &mut entry.attributes).for_each(fix_access_time);
        }
        Ok(QueryResult::Scanned { entries, .. }) => {
            entries.iter_mut().flat_map(|entry| &mut entry.state).for_each(|state| fix_access_time(&mut state.0));
        }
        _ => {}
    }
    Ok(answer)
}

/// Finds the first extents that a copy out of a snapshot shares. The snapshot must contain the file. Returns `None` if
/// the snapshot or the file does not exist.
pub fn source_extents(
    live: &dyn ReadView,
    (snapshot, file): (SnapshotId, InodeId),
    offset: u64,
    length: u64,
) -> Result<Option<SourceExtents>, StorageError> {
    let Some(view) = SnapshotView::open(live, snapshot)? else { return Ok(None) };
    let Some(inode) = read::inode(&view, file)?.filter(|inode| inode.is_file()) else { return Ok(None) };
    let range = (offset, offset.saturating_add(length).min(inode.size));
    let (extents, end) = file_map::some_touching(&view, file, &inode, range, tunables().snapshot_copy_extents)?;
    Ok(Some(SourceExtents { offsets: extents.iter().map(|extent| extent.offset).collect(), end }))
}

/// Reading a live file makes no history, so it also changes the access time in the records that snapshots share.
pub(super) fn fix_access_time(attributes: &mut Attributes) {
    attributes.atime = attributes.mtime;
}
