//! Decides which subtrees bypass the trash: those that an administrator has excluded, and Cairn's own scratch space.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::publication::UPLOADS_DIRECTORY;
use cairn_proto::tunables::tunables;

use crate::ancestry::{self, MAX_DEPTH, Step};
use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::storage::{ReadView, StorageError};

/// An excluded directory with its absolute path.
type Exclusion = (InodeId, Option<Vec<u8>>);

/// Returns whether a directory of this name belongs to uploads, to a transfer or to a restore. The result affects the
/// replicated state.
pub(crate) fn is_scratch(name: &[u8]) -> bool {
    name == UPLOADS_DIRECTORY.as_bytes() || name.starts_with(b".cairn-moving-") || name.starts_with(b".cairn-restoring")
}

/// Returns whether an administrator has excluded this very directory.
pub(crate) fn is_set(view: &dyn ReadView, directory: InodeId) -> Result<bool, StorageError> {
    Ok(read::raw(view, &keys::trash_exclusion(directory))?.is_some())
}

/// The searches for exclusions that one command has made.
#[derive(Default)]
pub(crate) struct ExclusionSearches {
    known: BTreeMap<InodeId, bool>,
    visited: usize,
}

impl ExclusionSearches {
    /// Forgets the answers, but not what they have cost.
    pub(crate) fn forget(&mut self) {
        self.known.clear();
    }
}

/// Returns whether the removals from an existing directory bypass the trash. After the searches have visited
/// `MAX_DEPTH` directories, they find no further exclusion, so the trash keeps the files.
pub(crate) fn covers(
    view: &dyn ReadView,
    directory: InodeId,
    ExclusionSearches { known, visited }: &mut ExclusionSearches,
) -> Result<bool, StorageError> {
    ancestry::walk_once(directory, known, |at| {
        if *visited == MAX_DEPTH {
            return Ok(Step::End);
        }
        *visited += 1;
        if is_set(view, at)? {
            return Ok(Step::Found(()));
        }
        if at == InodeId::ROOT {
            return Ok(Step::End);
        }
        Ok(match ancestry::indexed_entry(view, at)? {
            Some((_, name)) if is_scratch(&name) => Step::Found(()),
            Some((parent, _)) => Step::Up(parent),
            None => Step::Up(read::named_inode(view, at)?.parent),
        })
    })
}

/// Returns a page of the directories that administrators have excluded. The root has the path `/`.
pub fn exclusions(view: &dyn ReadView, after: Option<InodeId>) -> Result<Vec<Exclusion>, StorageError> {
    let (from, to) = keys::table_range(Table::TrashExclusion, VOLUME);
    let from = after.map_or(from, |after| keys::end_of(&keys::trash_exclusion(after)));
    let (mut page, mut bytes) = (Vec::new(), 0);
    read::scan(view, (from, to), Direction::Forward, &mut |key, _| {
        let directory = InodeId(KeyFields::of(key).u64()?);
        let path = ancestry::path_of(view, directory)?.map(|path| if path.is_empty() { b"/".to_vec() } else { path });
        bytes += path.as_ref().map_or(0, Vec::len);
        page.push((directory, path));
        Ok(if is_full(page.len(), bytes) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(page)
}

/// Returns whether a page ends after this many items with this many bytes of variable length.
pub(super) fn is_full(items: usize, bytes: usize) -> bool {
    items >= tunables().server_page_entries as usize || bytes >= tunables().extent_page_inline_bytes
}
