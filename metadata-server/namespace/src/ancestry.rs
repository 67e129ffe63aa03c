//! Walks from an inode towards the root. A directory records its parent, and [`walk`] follows these links. A file can
//! have several parents, which [`parents_of`] finds in the index of directory entries. [`path`] also collects the names
//! along the way.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::ids::InodeId;

use super::fault::corrupt;
use super::keys::{self, Counter, KeyFields};
use super::read::{self, Direction};
use super::records::OrderedEntry;
use crate::storage::{ReadView, StorageError};

/// The maximum number of directories that a walk visits. The limit affects the result of `apply`, so changing it
/// requires a new feature level.
pub(super) const MAX_DEPTH: usize = 65_536;

/// What a [`walk`] does after it has visited a directory.
pub(super) enum Step<T> {
    /// It ends with this value.
    Found(T),
    /// It continues with this parent, unless the directory is the root.
    Up(InodeId),
    /// It ends without a value.
    End,
}

/// The result of a [`walk`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Search<T> {
    /// The value for the nearest directory that has one.
    Found(T),
    /// No directory up to and including the root has a value.
    NotFound,
    /// The search stopped at its limit.
    TooDeep,
}

impl<T> Search<T> {
    /// Returns the value that was found.
    pub(super) fn found(self) -> Option<T> {
        match self {
            Self::Found(value) => Some(value),
            Self::NotFound | Self::TooDeep => None,
        }
    }
}

/// Visits a directory and then its ancestors, but at most `limit` directories.
pub(super) fn walk<T>(
    mut directory: InodeId,
    limit: usize,
    mut visit: impl FnMut(InodeId) -> Result<Step<T>, StorageError>,
) -> Result<Search<T>, StorageError> {
    for _ in 0..limit {
        match visit(directory)? {
            Step::Found(value) => return Ok(Search::Found(value)),
            Step::Up(parent) if directory != InodeId::ROOT => directory = parent,
            Step::Up(_) | Step::End => return Ok(Search::NotFound),
        }
    }
    Ok(Search::TooDeep)
}

/// Visits an existing directory and then its ancestors, until `visit` returns a value.
pub(super) fn search<T>(
    view: &dyn ReadView,
    directory: InodeId,
    mut visit: impl FnMut(InodeId) -> Result<Option<T>, StorageError>,
) -> Result<Search<T>, StorageError> {
    walk(directory, MAX_DEPTH, |at| {
        Ok(match visit(at)? {
            Some(value) => Step::Found(value),
            None if at == InodeId::ROOT => Step::End,
            None => Step::Up(read::named_inode(view, at)?.parent),
        })
    })
}

/// Returns whether `visit` finds a directory or one of its ancestors. `known` has the answers for some directories, and
/// gains those for the visited ones, so a series of walks visits no directory twice. The depth has no limit.
pub(super) fn walk_once(
    directory: InodeId,
    known: &mut BTreeMap<InodeId, bool>,
    mut visit: impl FnMut(InodeId) -> Result<Step<()>, StorageError>,
) -> Result<bool, StorageError> {
    let mut visited = Vec::new();
    let end = walk(directory, usize::MAX, |at| {
        if let Some(is_found) = known.get(&at) {
            return Ok(if *is_found { Step::Found(()) } else { Step::End });
        }
        // This preliminary answer ends the walk if damaged records form a cycle.
        known.insert(at, false);
        visited.push(at);
        visit(at)
    })?;
    let is_found = end == Search::Found(());
    known.extend(visited.into_iter().map(|at| (at, is_found)));
    Ok(is_found)
}

/// Returns whether an inode lies in a subtree. `known` has the answers for some directories, among them the top of the
/// subtree, and gains those for the visited ones. In a snapshot, a missing record means that the path leads outside.
pub(super) fn is_in_subtree(
    view: &dyn ReadView,
    inode: InodeId,
    known: &mut BTreeMap<InodeId, bool>,
) -> Result<bool, StorageError> {
    is_in_cached_subtree(view, inode, known, &|_| None)
}

/// Works like `is_in_subtree`, and also ends at the directories for which `cached` has an answer.
pub fn is_in_cached_subtree(
    view: &dyn ReadView,
    inode: InodeId,
    known: &mut BTreeMap<InodeId, bool>,
    cached: &dyn Fn(InodeId) -> Option<bool>,
) -> Result<bool, StorageError> {
    if let Some(is_inside) = known.get(&inode).copied().or_else(|| cached(inode)) {
        return Ok(is_inside);
    }
    let mut is_inside = |directory| {
        walk_once(directory, known, |at| {
            Ok(match cached(at) {
                Some(true) => Step::Found(()),
                Some(false) => Step::End,
                None => read::inode(view, at)?.map_or(Step::End, |inode| Step::Up(inode.parent)),
            })
        })
    };
    match read::inode(view, inode)? {
        Some(found) if found.is_directory() => is_inside(inode),
        Some(_) => Ok(find_entry(view, inode, &mut is_inside)?.is_some()),
        None => Ok(false),
    }
}

/// Returns the directories of an inode's first `limit` entries. The root and a missing inode have none.
pub(super) fn parents_of(view: &dyn ReadView, id: InodeId, limit: usize) -> Result<Vec<InodeId>, StorageError> {
    Ok(match read::inode(view, id)? {
        Some(inode) if inode.is_directory() => Vec::from_iter((id != InodeId::ROOT).then_some(inode.parent)),
        Some(_) => entries_of(view, id, limit)?.into_iter().map(|(parent, _)| parent).collect(),
        None => Vec::new(),
    })
}

/// Returns whether an inode is the directory `top`, or has a directory entry in the subtree of `top`. An inode that is
/// nested more than 65,536 directories below `top` counts as outside.
pub fn lies_within(view: &dyn ReadView, inode: InodeId, top: InodeId) -> Result<bool, StorageError> {
    if top == InodeId::ROOT || inode == top {
        return Ok(true);
    }
    // The searches for the other names of a file end where an earlier one has failed.
    let mut outside = BTreeSet::new();
    let mut is_inside = |parent| {
        let mut visited = Vec::new();
        let end = search(view, parent, |at| {
            visited.push(at);
            Ok(if at == top { Some(true) } else { outside.contains(&at).then_some(false) })
        })?;
        if matches!(end, Search::Found(false) | Search::NotFound) {
            outside.extend(visited);
        }
        Ok(end == Search::Found(true))
    };
    match read::inode(view, inode)? {
        Some(found) if !found.is_directory() => Ok(find_entry(view, inode, &mut is_inside)?.is_some()),
        Some(found) if inode != InodeId::ROOT => is_inside(found.parent),
        Some(_) | None => Ok(false),
    }
}

/// Returns whether a directory lies strictly below the granted directory of a manager. `None` stands for an
/// administrator, who manages every directory.
pub fn is_managed_by(view: &dyn ReadView, directory: InodeId, manager: Option<InodeId>) -> Result<bool, StorageError> {
    let Some(granted) = manager else { return Ok(true) };
    Ok(directory != granted && lies_within(view, directory, granted)?)
}

/// Builds the path of an inode by walking towards the root, using at most `max_names` path components. `entry_of`
/// returns the parent directory and the name of an inode, or `None` to end the walk. This function returns the inode at
/// which the walk ended, and the path relative to that inode.
pub(super) fn path<E>(
    inode: InodeId,
    max_names: usize,
    mut entry_of: impl FnMut(InodeId) -> Result<Option<(InodeId, Bytes)>, E>,
) -> Result<(InodeId, Vec<u8>), E> {
    let (mut top, mut names) = (inode, Vec::new());
    while top != InodeId::ROOT
        && names.len() < max_names
        && let Some((parent, name)) = entry_of(top)?
    {
        names.push(name);
        top = parent;
    }
    Ok((top, names.iter().rev().flat_map(|name| b"/".iter().chain(name)).copied().collect()))
}

/// Returns an absolute path of an inode, which is empty for the root. Returns `None` if the inode has no directory
/// entry, or is nested too deeply.
pub fn path_of(view: &dyn ReadView, inode: InodeId) -> Result<Option<Vec<u8>>, StorageError> {
    let (top, path) = path(inode, MAX_DEPTH - 1, |at| indexed_entry(view, at))?;
    Ok((top == InodeId::ROOT).then_some(path))
}

/// Returns the directory and the name of an inode's first indexed entry.
pub(super) fn indexed_entry(view: &dyn ReadView, inode: InodeId) -> Result<Option<(InodeId, Bytes)>, StorageError> {
    let Some((parent, cookie)) = entries_of(view, inode, 1)?.pop() else { return Ok(None) };
    Ok(Some((parent, name_at(view, parent, cookie)?)))
}

/// Returns the first `limit` directory entries that refer to an inode. Each entry is returned as its directory and its
/// cookie (its position in the directory listing).
pub(super) fn entries_of(
    view: &dyn ReadView,
    inode: InodeId,
    limit: usize,
) -> Result<Vec<(InodeId, u64)>, StorageError> {
    let mut entries = Vec::new();
    read::scan(view, keys::names_of(inode), Direction::Forward, &mut |key, _| {
        entries.push(entry_in(key)?);
        Ok(if entries.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(entries)
}

/// Returns the first entry of an inode whose directory `is_wanted` accepts, and reads no further entries.
pub(super) fn find_entry(
    view: &dyn ReadView,
    inode: InodeId,
    is_wanted: &mut dyn FnMut(InodeId) -> Result<bool, StorageError>,
) -> Result<Option<(InodeId, u64)>, StorageError> {
    let mut found = None;
    read::scan(view, keys::names_of(inode), Direction::Forward, &mut |key, _| {
        let (parent, cookie) = entry_in(key)?;
        found = is_wanted(parent)?.then_some((parent, cookie));
        Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(found)
}

/// Returns the directory and the cookie in a key of the index.
fn entry_in(key: &[u8]) -> Result<(InodeId, u64), StorageError> {
    let mut fields = KeyFields::of(key);
    fields.u64()?;
    let entry = (InodeId(fields.u64()?), fields.u64()?);
    fields.end().map(|()| entry)
}

/// Returns the name of an entry that [`entries_of`] has returned.
pub(super) fn name_at(view: &dyn ReadView, parent: InodeId, cookie: u64) -> Result<Bytes, StorageError> {
    match read::latest::<OrderedEntry>(view, &keys::entry_order(parent, cookie))? {
        Some((_, entry)) => Ok(Bytes::copy_from_slice(&entry.name)),
        None => Err(corrupt(format!("the indexed entry {cookie} of directory {parent} does not exist"))),
    }
}

/// Returns a counter that increases whenever an inode may have left a directory but still exists, as after a rename or
/// the removal of a hard link.
pub fn moves(view: &dyn ReadView) -> Result<u64, StorageError> {
    read::counter(view, Counter::Moves, 0)
}
