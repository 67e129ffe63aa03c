//! Looks up names, the neighbors of a name, the target of a symlink, or the parent of a directory.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{DirectoryEntry, NodeKind, QueryResult};
use cairn_proto::tunables::tunables;

use crate::fault::{Fault, corrupt};
use crate::keys;
use crate::read::{self, Direction};
use crate::records::{self, Entry, Opaque};
use crate::storage::{ReadView, StorageError};

pub(super) fn lookup(view: &dyn ReadView, parent: InodeId, name: &Name) -> Result<QueryResult, Fault> {
    name.check()?;
    read::directory(view, parent)?;
    let entry = read::entry(view, parent, name.as_bytes())?.ok_or(FsError::NotFound)?;
    Ok(QueryResult::Attributes(read::named_inode(view, entry.inode)?.attributes(entry.inode)))
}

pub(super) fn lookups(
    view: &dyn ReadView,
    parent: InodeId,
    names: &[Name],
    with_attributes: bool,
) -> Result<QueryResult, Fault> {
    if names.len() > tunables().server_page_entries as usize {
        return Err(FsError::Invalid.into());
    }
    let (directory, mut entries) = (read::directory(view, parent)?, Vec::new());
    for name in names {
        name.check()?;
        let Some(Entry { inode, kind, cookie }) = read::entry(view, parent, name.as_bytes())? else { continue };
        let attributes = if with_attributes { Some(read::named_inode(view, inode)?.attributes(inode)) } else { None };
        entries.push(DirectoryEntry { name: name.clone(), inode, kind, cookie, attributes });
    }
    Ok(QueryResult::Entries { entries, end: true, last_cookie: directory.next_cookie - 1 })
}

pub(super) fn neighbors(view: &dyn ReadView, parent: InodeId, name: &Name, limit: u32) -> Result<QueryResult, Fault> {
    name.check()?;
    if limit == 0 {
        return Err(FsError::Invalid.into());
    }
    read::directory(view, parent)?;
    let limit = limit.min(tunables().server_page_entries) as usize;
    let (prefix, middle) = (keys::entry(parent, b""), keys::entry(parent, name.as_bytes()));
    let side = |range, direction| entries_in(view, parent, range, direction, limit);
    let (mut names, start) = side((prefix.clone(), middle.clone()), Direction::Reverse)?;
    let (following, end) = side((middle, keys::end_of(&prefix)), Direction::Forward)?;
    names.reverse();
    names.extend(following);
    Ok(QueryResult::Neighbors { names, start, end })
}

/// Returns at most `limit` entries from a range of one directory's keys, and whether the range has no further entries.
pub(super) fn entries_in(
    view: &dyn ReadView,
    directory: InodeId,
    range: (Vec<u8>, Vec<u8>),
    direction: Direction,
    limit: usize,
) -> Result<(Vec<(Name, InodeId)>, bool), StorageError> {
    let (mut names, mut is_all, prefix_bytes) = (Vec::new(), true, keys::entry(directory, b"").len());
    read::scan(view, range, direction, &mut |key, value| {
        if names.len() == limit {
            is_all = false;
            return Ok(ControlFlow::Break(()));
        }
        let name = Name::new(key[prefix_bytes..].to_vec())
            .map_err(|_| corrupt(format!("directory {directory} contains an invalid file name")))?;
        names.push((name, records::decode_versioned::<Entry>(value)?.1.inode));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((names, is_all))
}

pub(super) fn read_link(view: &dyn ReadView, id: InodeId) -> Result<QueryResult, Fault> {
    if read::requested_inode(view, id)?.kind != NodeKind::Symlink {
        return Err(FsError::Invalid.into());
    }
    let (_, Opaque(target)) =
        read::latest(view, &keys::symlink(id))?.ok_or_else(|| corrupt(format!("symlink {id} has no target")))?;
    Ok(QueryResult::Bytes(target))
}

pub(super) fn parent(view: &dyn ReadView, id: InodeId) -> Result<QueryResult, Fault> {
    let inode = read::requested_inode(view, id)?;
    if !inode.is_directory() {
        return Err(FsError::NotDirectory.into());
    }
    Ok(QueryResult::Attributes(read::named_inode(view, inode.parent)?.attributes(inode.parent)))
}
