//! Namespace queries. Each query reads one view, changes nothing, and does only the work that its response requires.

mod contents;
mod extents;
mod files;
mod names;
mod opens;
mod places;
mod read_directory;
mod scan;
mod xattrs;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Query, QueryResult, Statfs};

use super::fault::Fault;
use super::keys::Counter;
use super::locks;
use super::read;
use crate::storage::{ReadView, StorageError};
use read_directory::Page;

pub(crate) fn answer(view: &dyn ReadView, query: &Query) -> Result<Result<QueryResult, FsError>, StorageError> {
    Fault::split(match query {
        Query::Lookup { parent, name } => names::lookup(view, *parent, name),
        Query::Lookups { parent, names, attributes, .. } => names::lookups(view, *parent, names, *attributes),
        Query::Neighbors { parent, name, limit } => names::neighbors(view, *parent, name, *limit),
        Query::Scan { directory, from, limit } => scan::scan(view, *directory, from, *limit),
        Query::Attributes { inode } => attributes(view, *inode),
        Query::ReadLink { inode } => names::read_link(view, *inode),
        Query::ReadDirectory { inode, after, up_to, limit, attributes } => read_directory::read_directory(
            view,
            &Page { inode: *inode, after: *after, up_to: *up_to, limit: *limit, attributes: *attributes },
        ),
        Query::Extents { inode, from, to } => extents::extents(view, *inode, (*from, *to), *to, 0),
        Query::SomeExtents { inode, from, to, needed_to, spare } => {
            extents::extents(view, *inode, (*from, *to), *needed_to, *spare)
        }
        Query::Contents { inode, xattrs } => contents::contents(view, *inode, xattrs),
        Query::Files { inodes } => files::files(view, inodes),
        Query::Xattr { inode, name } => xattrs::value(view, *inode, name),
        Query::Xattrs { inode } => xattrs::names(view, *inode),
        Query::Statfs => statfs(view),
        Query::LiesWithin { inode, top } => places::lies_within(view, *inode, *top),
        Query::UploadHolders { directory, from } => places::upload_holders(view, *directory, *from),
        Query::Parent { inode } => names::parent(view, *inode),
        Query::LockInTheWay { session, lock } => {
            let other = locks::conflicting_lock(view, *session, lock)?;
            Ok(QueryResult::Lock(other))
        }
        Query::KeptForReaders { session, after, limit } => opens::readers(view, *session, *after, *limit),
    })
}

fn attributes(view: &dyn ReadView, id: InodeId) -> Result<QueryResult, Fault> {
    Ok(QueryResult::Attributes(read::requested_inode(view, id)?.attributes(id)))
}

fn statfs(view: &dyn ReadView) -> Result<QueryResult, Fault> {
    Ok(QueryResult::Statfs(Statfs { inodes: read::counter(view, Counter::Inodes, 0)?, ..Statfs::default() }))
}
