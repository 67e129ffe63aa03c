//! Passes each request of a client about the trash to the code that answers it.

use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::trash::{TrashReply, TrashRequest};

use super::reads::Subtree;
use super::search;
use super::shown::{self, Listing};
use super::viewer::Viewer;
use crate::fault::Fault;
use crate::storage::{ReadView, StorageError};

/// Answers a request that changes nothing.
pub fn answer(
    view: &dyn ReadView,
    viewer: Viewer,
    now: Timestamp,
    request: &TrashRequest,
) -> Result<Result<TrashReply, FsError>, StorageError> {
    let mut subtree = Subtree::seen_by(view, viewer);
    Fault::split(match request {
        TrashRequest::Period(directory) => subtree.period(*directory, now),
        TrashRequest::Directories { top, after } => subtree.directories(*top, *after),
        TrashRequest::Entries { directory, name, after } => subtree.entries(*directory, name.as_ref(), after.as_ref()),
        TrashRequest::Xattrs { entry, after } => subtree.xattrs(entry, after.as_deref()),
        TrashRequest::Label(entry) => subtree.label(entry),
        TrashRequest::Extents { entry, from } => subtree.extents(entry, *from),
        TrashRequest::Search(wanted) => search::page(view, &mut subtree, wanted).map(TrashReply::Finds),
        TrashRequest::Shown { directory, name, after } => Listing::of(view, &mut subtree, *directory)
            .and_then(|mut listing| match name {
                Some(name) => listing.look_up(name),
                None => listing.page(after.clone()),
            })
            .map(TrashReply::Shown),
        TrashRequest::Query(query) => shown::query(view, &mut subtree, query),
        TrashRequest::CopySettings { .. } => Err(FsError::Invalid.into()),
    })
}
