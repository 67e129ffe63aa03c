//! A recipe lists the bytes of a new block and the extents that will reference it. The leader derives a recipe from the
//! current extents, and asks the chunk servers to store the block. The state machine later derives the recipe again,
//! and uses the block only if the recipe still lists the same bytes. Defragmentation therefore never undoes a
//! concurrent write. Recipes affect the replicated state, so changing how they are derived needs a new feature level.

use std::ops::{ControlFlow, Range};

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::codec;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{InodeId, PoolId, SnapshotId};
use cairn_proto::tunables::tunables;

use crate::command::DefragItem;
use crate::fault::corrupt;
use crate::file_map;
use crate::folder_pools;
use crate::keys::{self, KeyFields};
use crate::read::{self, Direction};
use crate::records::{self, StoredExtent};
use crate::snapshots::coverage::Coverage;
use crate::storage::{ReadView, StorageError};

/// A new block, and the extents that will reference it.
#[derive(Debug)]
pub struct Recipe {
    /// The pool of the new block.
    pub pool: PoolId,
    /// The contents of the new block. The offsets of these extents are offsets in that block.
    pub pieces: Vec<Extent>,
    /// The current extents whose data the new block contains.
    pub moves: Vec<Move>,
}

/// An extent whose data moves to a new block.
#[derive(Debug)]
pub struct Move {
    /// The file of the extent.
    pub file: InodeId,
    /// The extent. For a merge, it is clipped to the merged range.
    pub extent: Extent,
    /// The offset of the extent's data in the new block.
    pub to: u32,
}

/// The position of an extent: its file and its offset.
pub(super) type Position = (InodeId, u64);

impl Recipe {
    /// Returns the recipe that merges a range or relocates a block, or `None` if the item cannot be rewritten now.
    pub fn of(view: &dyn ReadView, item: &DefragItem) -> Result<Option<Self>, StorageError> {
        let recipe = match item {
            DefragItem::Range { file, from } => Self::merge(view, *file, *from)?.map(|(recipe, _)| recipe),
            DefragItem::SmallBlocks { file, from } => Self::gather(view, *file, *from)?,
            DefragItem::Block(block) => Some(Self::relocate(view, block, &references(view, block, None)?)?),
        };
        Ok(recipe.filter(|recipe| !recipe.pieces.is_empty()))
    }

    /// Returns the length of the new block.
    pub fn length(&self) -> u64 {
        self.pieces.last().map_or(0, Extent::end)
    }

    /// Returns a hash of the pieces. Two recipes with the same digest produce the same bytes.
    pub fn digest(&self) -> Result<BlockHash, StorageError> {
        let encoded = codec::encode(&self.pieces).map_err(|error| corrupt(format!("unencodable extents: {error}")))?;
        Ok(BlockHash::of(&encoded))
    }

    /// Returns a snapshot that shares an extent that this merge would replace. `coverage` is that of the file. The
    /// snapshot would keep the old blocks, so the merge would store the data twice.
    pub(crate) fn shared_with(
        &self,
        view: &dyn ReadView,
        coverage: &Coverage,
    ) -> Result<Option<SnapshotId>, StorageError> {
        // The newest snapshot shares every extent that an older one shares.
        let newest = coverage.values().max_by_key(|stay| stay.newest);
        let (Some(first), Some(last), Some(stay)) = (self.moves.first(), self.moves.last(), newest) else {
            return Ok(None);
        };
        // The scan runs backwards, because the first extent may begin before the merged range.
        let (mut is_shared, range) = (false, (keys::extent(first.file, 0), keys::extent(last.file, last.extent.end())));
        read::scan(view, range, Direction::Reverse, &mut |key, value| {
            let (written, stored) = records::decode_versioned::<StoredExtent>(value)?;
            is_shared = stored.content != ExtentContent::Unwritten && stay.needs(written);
            let is_done = is_shared || file_map::offset_of(key)? <= first.extent.offset;
            Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(is_shared.then_some(stay.newest))
    }

    /// Builds the recipe for a file's data from the offset `from` to the end of the range that contains `from`. The
    /// recipe ends earlier if one command may not change that much. Holes stay holes. Also returns the offset at which
    /// the recipe ends. Returns `None` if the file is gone, or if a truncation or a conversion has to finish first.
    pub(super) fn merge(view: &dyn ReadView, file: InodeId, from: u64) -> Result<Option<(Self, u64)>, StorageError> {
        let Some(inode) = read::inode(view, file)?.filter(|inode| inode.trim.is_none()) else { return Ok(None) };
        let (mut extents, mut inline, mut end) = (Vec::new(), 0, end_of_range(from));
        file_map::visit(view, file, &inode, (from, end), &mut |extent| {
            if let ExtentContent::Inline(bytes) = &extent.content {
                inline += bytes.len();
            }
            let is_full = extents.len() == tunables().defrag_step || inline > tunables().extent_page_inline_bytes;
            if is_full && !extents.is_empty() {
                end = extent.offset;
                return ControlFlow::Break(());
            }
            extents.push(extent);
            ControlFlow::Continue(())
        })?;
        let pools = match folder_pools::pools(view)?.is_empty() {
            true => Some([PoolId::DEFAULT; 2]),
            false => folder_pools::Target::of(view, file)?.map(|target| [target.first, target.last]),
        };
        let Some(pools @ [pool, _]) = pools else { return Ok(None) };
        let mut recipe = Self { pool, pieces: Vec::new(), moves: Vec::new() };
        for extent in extents.iter().filter_map(|extent| extent.slice(from, end)) {
            match &extent.content {
                ExtentContent::Unwritten => continue,
                ExtentContent::Block(reference) if !pools.contains(&reference.block.pool) => return Ok(None),
                ExtentContent::Block(_) | ExtentContent::Inline(_) => {}
            }
            recipe.push(file, extent);
        }
        Ok(Some((recipe, end)))
    }

    fn push(&mut self, file: InodeId, extent: Extent) {
        let offset = self.length();
        self.pieces.push(Extent { offset, ..extent.clone() });
        self.moves.push(Move { file, extent, to: offset as u32 });
    }

    /// Builds the recipe that gathers those whole extents of a merge whose blocks are too small to be coded. Returns
    /// `None` unless the file's class will code the new block.
    pub(super) fn gather(view: &dyn ReadView, file: InodeId, from: u64) -> Result<Option<Self>, StorageError> {
        let target = folder_pools::Target::of(view, file)?.filter(|target| target.last.code().is_some());
        let (Some(target), Some((merge, _))) = (target, Self::merge(view, file, from)?) else { return Ok(None) };
        let mut recipe = Self { pool: merge.pool, pieces: Vec::new(), moves: Vec::new() };
        for Move { extent, .. } in merge.moves {
            let ExtentContent::Block(used) = extent.content else { continue };
            let stored = read::latest::<StoredExtent>(view, &keys::extent(file, extent.offset))?;
            if used.block.pool == target.first
                && used.block_length < tunables().coded_min_bytes
                && stored.is_some_and(|(_, stored)| stored.at(extent.offset) == extent)
                && !is_in_history(view, &used.block)?
            {
                recipe.push(file, extent);
            }
        }
        Ok(target.is_awaited(recipe.pool, recipe.length() as u32).then_some(recipe))
    }

    /// Gathers the parts of a block that these extents use. Bytes that several extents share stay shared. The parts of a
    /// coded block become replicas.
    pub(super) fn relocate(view: &dyn ReadView, block: &BlockId, users: &[Position]) -> Result<Self, StorageError> {
        let mut extents: Vec<(InodeId, Extent, BlockReference)> = Vec::new();
        for (file, offset) in users {
            let stored = read::latest::<StoredExtent>(view, &keys::extent(*file, *offset))?;
            match stored.map(|(_, stored)| stored.at(*offset)) {
                Some(extent @ Extent { content: ExtentContent::Block(reference), .. }) if reference.block == *block => {
                    extents.push((*file, extent, reference));
                }
                _ => return Err(corrupt(format!("the back-reference from {block} to inode {file} has no extent"))),
            }
        }
        extents.sort_by_key(|(_, _, reference)| reference.block_offset);
        let default = folder_pools::default_replicas(view)?;
        let pool = if block.pool.code().is_some() { block.pool.replicated(default) } else { block.pool };
        let mut recipe = Self { pool, pieces: Vec::new(), moves: Vec::new() };
        // The range of the old block that the last piece covers.
        let mut covered: Range<u64> = 0..0;
        for (file, extent, reference) in extents {
            let start = u64::from(reference.block_offset);
            if covered.is_empty() || start > covered.end {
                let offset = recipe.length();
                recipe.pieces.push(Extent { offset, ..extent.clone() });
                covered = start..start;
            }
            covered.end = covered.end.max(start + extent.length);
            if let Some(piece) = recipe.pieces.last_mut() {
                piece.length = covered.end - covered.start;
                recipe.moves.push(Move { file, extent, to: (piece.offset + start - covered.start) as u32 });
            }
        }
        Ok(recipe)
    }
}

/// Returns the end of the range that contains an offset.
pub(super) fn end_of_range(offset: u64) -> u64 {
    let size = tunables().defrag_range_bytes;
    (offset - offset % size).saturating_add(size)
}

/// Returns whether an old version of an extent references a block.
pub(super) fn is_in_history(view: &dyn ReadView, block: &BlockId) -> Result<bool, StorageError> {
    let mut is_found = false;
    read::scan(view, keys::backrefs_of(block), Direction::Forward, &mut |key, _| {
        is_found = keys::is_history_backref(key);
        Ok(if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(is_found)
}

/// Returns the live extents that reference a block, starting after `after`. The result is limited to the number of extents
/// that one command may change.
pub(super) fn references(
    view: &dyn ReadView,
    block: &BlockId,
    after: Option<Position>,
) -> Result<Vec<Position>, StorageError> {
    // The scan skips the reference that retains the block for backups, which is the first key. That reference cannot
    // point to a new block, because the backup files are stored outside the cluster and cannot be updated.
    let (file, offset) = after.unwrap_or((keys::NO_INODE, 0));
    let range = (keys::end_of(&keys::backref(block, file, offset)), keys::backrefs_of(block).1);
    let mut found = Vec::new();
    read::scan(view, range, Direction::Forward, &mut |key, _| {
        if keys::is_history_backref(key) {
            return Ok(ControlFlow::Continue(()));
        }
        let mut fields = KeyFields::of(key);
        fields.block()?;
        fields.u32()?;
        found.push((InodeId(fields.u64()?), fields.u64()?));
        Ok(if found.len() < tunables().defrag_step { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}
