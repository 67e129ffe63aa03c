//! Finds the paths of inodes by scanning all directory entries, one page at a time. This is for administrative commands
//! and must never run on a request path.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;

use super::ancestry;
use super::fault::corrupt;
use super::keys::{self, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::{self, Entry};
use crate::storage::{ReadView, StorageError};

/// The maximum number of directories in a path. For a deeper path, the directories closest to the root are omitted.
const DEPTH_MAX: usize = 256;

/// The paths that were found in one page of directory entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Paths {
    /// The wanted inodes, each with a path from the root.
    pub found: Vec<(InodeId, Vec<u8>)>,
    /// The last entry that was examined, or `None` if there are no more.
    pub next: Option<(InodeId, Name)>,
}

/// Examines up to `limit` entries after `after`, and returns the paths of those that refer to a wanted inode.
pub fn paths_of(
    view: &dyn ReadView,
    wanted: &BTreeSet<InodeId>,
    after: Option<(InodeId, &Name)>,
    limit: usize,
) -> Result<Paths, StorageError> {
    let (mut from, to) = keys::table_range(Table::Entry, VOLUME);
    if let Some((parent, name)) = after {
        from = keys::entry(parent, name.as_bytes());
        from.push(0);
    }
    let (mut names, mut seen, mut last) = (Vec::new(), 0, None);
    read::scan(view, (from, to), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        let parent = InodeId(fields.u64()?);
        let name = fields.rest();
        let (_, entry) = records::decode_versioned::<Entry>(value)?;
        if wanted.contains(&entry.inode) {
            names.push((entry.inode, parent, name.to_vec()));
        }
        seen += 1;
        if seen < limit {
            return Ok(ControlFlow::Continue(()));
        }
        last = Some((parent, name.to_vec()));
        Ok(ControlFlow::Break(()))
    })?;
    let mut found = Vec::with_capacity(names.len());
    for (inode, parent, name) in names {
        let (_, mut path) = ancestry::path(parent, DEPTH_MAX, |at| ancestry::scan_for_entry(view, at))?;
        path.push(b'/');
        path.extend(name);
        found.push((inode, path));
    }
    let next = last.map(|(parent, name)| match Name::new(name) {
        Ok(name) => Ok((parent, name)),
        Err(error) => Err(corrupt(format!("invalid file name in directory {parent}: {error}"))),
    });
    Ok(Paths { found, next: next.transpose()? })
}
