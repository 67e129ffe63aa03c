//! Finds all paths of some inodes, one page at a time.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;

use super::ancestry;
use super::fault::corrupt;
use crate::storage::{ReadView, StorageError};

/// The maximum number of directories in a path. For a deeper path, the directories closest to the root are omitted.
const DEPTH_MAX: usize = 256;
/// The maximum number of paths in a page, so that the page fits into a message.
const PATHS_MAX: usize = 512;

/// A directory entry: its directory and its name.
type Position = (InodeId, Bytes);
/// The entries of the wanted inodes in one page, and the entry after which the next page begins.
type Page = (Vec<(Position, InodeId)>, Option<Position>);

/// The paths that were found in one page of directory entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Paths {
    /// The wanted inodes, each with a path from the root.
    pub found: Vec<(InodeId, Vec<u8>)>,
    /// The last entry that was examined, or `None` if there are no more.
    pub next: Option<(InodeId, Name)>,
}

/// Returns the paths of up to `limit` entries after `after` that refer to a wanted inode.
pub fn paths_of(
    view: &dyn ReadView,
    wanted: &BTreeSet<InodeId>,
    after: Option<(InodeId, &Name)>,
    limit: usize,
) -> Result<Paths, StorageError> {
    let (entries, last) = look_up(view, wanted, after, limit)?;
    let mut found = Vec::with_capacity(entries.len());
    for ((parent, name), inode) in entries {
        let (_, mut path) = ancestry::path(parent, DEPTH_MAX, |at| ancestry::indexed_entry(view, at))?;
        path.push(b'/');
        path.extend(name);
        found.push((inode, path));
    }
    let next = last.map(|(parent, name)| match Name::new(name.to_vec()) {
        Ok(name) => Ok((parent, name)),
        Err(error) => Err(corrupt(format!("invalid file name in directory {parent}: {error}"))),
    });
    Ok(Paths { found, next: next.transpose()? })
}

fn look_up(
    view: &dyn ReadView,
    wanted: &BTreeSet<InodeId>,
    after: Option<(InodeId, &Name)>,
    limit: usize,
) -> Result<Page, StorageError> {
    let (limit, mut entries, mut has_more) = (limit.min(PATHS_MAX), BTreeSet::new(), false);
    for inode in wanted {
        for (parent, cookie) in ancestry::entries_of(view, *inode, usize::MAX)? {
            let name = ancestry::name_at(view, parent, cookie)?;
            if after.is_none_or(|(directory, last)| (parent, &name[..]) > (directory, last.as_bytes())) {
                entries.insert(((parent, name), *inode));
            }
            if entries.len() > limit {
                entries.pop_last();
                has_more = true;
            }
        }
    }
    let last = entries.last().filter(|_| has_more).map(|(position, _)| position.clone());
    Ok((entries.into_iter().collect(), last))
}
