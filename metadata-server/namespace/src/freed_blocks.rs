//! Finds out whether a block will be deleted once its data has moved to another block. Other files, snapshots and
//! metadata backups can all retain it.

use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::extent::Extent;
use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use super::keys::{self, Counter, KeyFields};
use super::partition_blocks::{before, key_after};
use super::read::{self, Direction};
use super::records::StoredExtent;
use super::snapshots::coverage::Searches;
use crate::storage::{ReadView, StorageError};

/// The references that move to the new block.
#[derive(Clone, Copy)]
pub enum Moved<'m> {
    /// All references of these files, including old versions.
    AllVersions(&'m [InodeId]),
    /// The present extents of these files, also where snapshots share them.
    Present(&'m [InodeId]),
    /// The same, but snapshots keep the old block.
    WithoutSnapshots(&'m [InodeId]),
    /// Exactly these extents.
    Extents(&'m [(InodeId, &'m Extent)]),
}

/// Returns whether nothing retains a block after the move. The answer is also false for a block with more references
/// than one command changes.
pub fn is_freed(view: &dyn ReadView, block: &BlockId, moved: Moved<'_>) -> Result<bool, StorageError> {
    let (backed_up, mut searches) = (read::counter(view, Counter::NewestBackup, 0)?, Searches::for_next_command(view)?);
    let mut is_released = |key: &[u8]| {
        let mut fields = KeyFields::of(key);
        fields.block()?;
        fields.u32()?;
        let (inode, offset) = (InodeId(fields.u64()?), fields.u64()?);
        if keys::is_history_backref(key) {
            let (_directory, written) = (fields.u64()?, fields.u64()?);
            return Ok(written > backed_up && matches!(moved, Moved::AllVersions(files) if files.contains(&inode)));
        }
        // The reference of the backups has no extent.
        let Some((written, stored)) = read::latest::<StoredExtent>(view, &keys::extent(inode, offset))? else {
            return Ok(false);
        };
        let moves = match moved {
            Moved::AllVersions(files) | Moved::Present(files) => files.contains(&inode),
            Moved::WithoutSnapshots(files) => {
                files.contains(&inode) && !searches.coverage(view, inode)?.values().any(|stay| stay.needs(written))
            }
            Moved::Extents(extents) => extents.contains(&(inode, &stored.at(offset))),
        };
        Ok::<_, StorageError>(moves && written.0 > backed_up)
    };
    let (mut is_freed, mut seen) = (true, 0);
    read::scan(view, (before(block), key_after(block)), Direction::Forward, &mut |key, _| {
        seen += 1;
        is_freed = seen <= tunables().conversion_step && is_released(key)?;
        Ok(if is_freed { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(is_freed)
}
