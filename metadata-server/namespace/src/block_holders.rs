//! Finds out on whose behalf the cluster stores a block.

use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::ids::InodeId;

use super::keys::{self, Counter, KeyFields};
use super::read::{self, Direction};
use super::records::StoredExtent;
use super::snapshots::coverage::Searches;
use super::trash;
use crate::storage::{ReadView, StorageError};

/// The number of references to a block that are examined. Any further one may be that of a file.
pub(crate) const REFERENCES_MAX: usize = 32;

/// What keeps a block. The first one that needs the block counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// A file that exists, even if it has no name.
    Files,
    /// A snapshot.
    Snapshots,
    /// A metadata backup.
    Backups,
    /// Only the trash, so that the block is deleted once its entries have expired.
    Trash,
}

/// Returns the holder of a block, or `None` if the block is about to be deleted.
pub fn holder(view: &dyn ReadView, block: &BlockId) -> Result<Option<Holder>, StorageError> {
    first_holder(view, block, None, Holder::Files)
}

/// Returns whether nothing but the trash is known to keep a block once a removed file is closed. The references that
/// are not examined count as trash, or else very many removed copies of a file would stay on a full disk.
pub(crate) fn may_leave_with(view: &dyn ReadView, block: &BlockId, file: InodeId) -> Result<bool, StorageError> {
    Ok(first_holder(view, block, Some(file), Holder::Trash)? == Some(Holder::Trash))
}

/// Returns the file of the first reference to a block.
pub(crate) fn first_file(view: &dyn ReadView, block: &BlockId) -> Result<Option<InodeId>, StorageError> {
    let mut first = None;
    read::scan(view, keys::backrefs_of(block), Direction::Forward, &mut |key, _| {
        first = Some(place_of(key)?.0);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(first)
}

/// The file `removed` counts as a part of the trash, and `unknown` stands for the references that are not examined.
fn first_holder(
    view: &dyn ReadView,
    block: &BlockId,
    removed: Option<InodeId>,
    unknown: Holder,
) -> Result<Option<Holder>, StorageError> {
    let (mut holders, mut seen) = (Vec::new(), 0);
    read::scan(view, keys::backrefs_of(block), Direction::Forward, &mut |key, _| {
        seen += 1;
        let holder = if seen > REFERENCES_MAX { Some(unknown) } else { of_reference(view, key, removed)? };
        holders.extend(holder);
        let is_settled = seen > REFERENCES_MAX || holder == Some(Holder::Files);
        Ok(if is_settled { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(holders.into_iter().min())
}

/// Returns the file and the offset of a reference.
fn place_of(key: &[u8]) -> Result<(InodeId, u64), StorageError> {
    let mut fields = KeyFields::of(key);
    fields.block()?;
    fields.u32()?;
    Ok((InodeId(fields.u64()?), fields.u64()?))
}

fn of_reference(view: &dyn ReadView, key: &[u8], removed: Option<InodeId>) -> Result<Option<Holder>, StorageError> {
    let (inode, offset) = place_of(key)?;
    let is_removed = removed == Some(inode);
    if inode == keys::NO_INODE {
        return Ok(Some(Holder::Backups));
    }
    if keys::is_history_backref(key) {
        return Ok(Some(Holder::Snapshots));
    }
    if !is_removed && read::inode(view, inode)?.is_some() {
        return Ok(Some(Holder::Files));
    }
    // Snapshots and backups get their own references only when the extent of a deleted file is removed.
    let Some((written, _)) = read::latest::<StoredExtent>(view, &keys::extent(inode, offset))? else { return Ok(None) };
    if Searches::for_next_command(view)?.coverage(view, inode)?.values().any(|stay| stay.needs(written)) {
        return Ok(Some(Holder::Snapshots));
    }
    if written.0 <= read::counter(view, Counter::NewestBackup, 0)? {
        return Ok(Some(Holder::Backups));
    }
    Ok((is_removed || trash::holds(view, inode)?).then_some(Holder::Trash))
}
