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
    let (mut holders, mut seen) = (Vec::new(), 0);
    read::scan(view, keys::backrefs_of(block), Direction::Forward, &mut |key, _| {
        seen += 1;
        let holder = if seen > REFERENCES_MAX { Some(Holder::Files) } else { of_reference(view, key)? };
        holders.extend(holder);
        Ok(if holder == Some(Holder::Files) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(holders.into_iter().min())
}

fn of_reference(view: &dyn ReadView, key: &[u8]) -> Result<Option<Holder>, StorageError> {
    let mut fields = KeyFields::of(key);
    fields.block()?;
    fields.u32()?;
    let (inode, offset) = (InodeId(fields.u64()?), fields.u64()?);
    if inode == keys::NO_INODE {
        return Ok(Some(Holder::Backups));
    }
    if keys::is_history_backref(key) {
        return Ok(Some(Holder::Snapshots));
    }
    if read::inode(view, inode)?.is_some() {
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
    Ok(trash::holds(view, inode)?.then_some(Holder::Trash))
}
