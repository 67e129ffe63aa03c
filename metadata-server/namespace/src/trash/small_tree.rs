//! Finds the directories that have entries in the trash. Their keys lie in the order of their numbers, so those of one
//! subtree are scattered among all others. For a small subtree, it is therefore cheaper to visit its directories.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::tunables::tunables;

use super::index;
use crate::keys::{self, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Entry};
use crate::storage::{ReadView, StorageError};

/// A subtree is small if the search for its directories meets no more names than this many pages hold.
const PAGES: u64 = 4;

/// Returns the existing directories of a subtree that have entries, if it is small, and no larger than the trash.
pub(super) fn directories_with_entries(
    view: &dyn ReadView,
    top: InodeId,
) -> Result<Option<BTreeSet<InodeId>>, StorageError> {
    if top == InodeId::ROOT {
        return Ok(None);
    }
    let limit = index::totals(view)?.entries.min(PAGES * u64::from(tunables().server_page_entries));
    let (mut found, mut pending, mut names) = (BTreeSet::new(), vec![top], 0);
    while let Some(directory) = pending.pop() {
        if read::any(view, keys::trash_entries(directory))? {
            found.insert(directory);
        }
        // Each subdirectory adds a link.
        if read::named_inode(view, directory)?.links == 2 {
            continue;
        }
        read::scan(view, keys::prefix_range(keys::entry(directory, b"")), Direction::Forward, &mut |_, value| {
            let (_, entry) = records::decode_versioned::<Entry>(value)?;
            pending.extend((entry.kind == NodeKind::Directory).then_some(entry.inode));
            names += 1;
            Ok(if names > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        if names > limit {
            return Ok(None);
        }
    }
    Ok(Some(found))
}

/// Returns the next directory that has entries, among `few` or else in the whole trash.
pub(super) fn next_with_entries(
    view: &dyn ReadView,
    few: Option<&BTreeSet<InodeId>>,
    after: Option<InodeId>,
) -> Result<Option<InodeId>, StorageError> {
    if let Some(few) = few {
        return Ok(few.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).next().copied());
    }
    let (from, to) = keys::table_range(Table::TrashEntry, VOLUME);
    let from = after.map_or(from, |after| keys::trash_entries(after).1);
    Ok(index::first(view, (from, to))?.map(|(key, _)| key.parent))
}
