//! Examines the next items of the queue and decides which are worth rewriting. Only the leader runs these heuristics,
//! so they may change without a new feature level.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::tunables::tunables;

use super::queue;
use super::recipe::{Move, Recipe, end_of_range, is_in_history, references};
use crate::command::{DefragItem, SharedRange};
use crate::records::Inode;
use crate::snapshots::coverage::Searches;
use crate::storage::{ReadView, StorageError};
use crate::{condemned, partition_blocks, read, trash};

/// Decides whether a merge is worth the copying. Merging a full range must save more than this many reads, and a
/// shorter merge must save proportionally fewer. In production, that is one saved read per 512 KiB, so a full range is
/// merged once it has 10 pieces.
const READS_PER_RANGE: u64 = 8;
/// A block is relocated if files use less than this percentage of it. A block that is not relocated therefore takes at
/// most 1.25 times the space of its used data.
const MIN_USED_PERCENT: u64 = 80;
/// A step ends once the total size of its new blocks reaches this multiple of the range size.
const RANGES_PER_STEP: u64 = 4;
/// The maximum number of items that one step examines.
const ITEMS_PER_STEP: usize = 256;

/// The conditions under which a step runs.
#[derive(Clone, Copy)]
pub struct Conditions {
    /// The cluster time.
    pub now: Timestamp,
    /// A file is left alone for this long after each change.
    pub delay: Duration,
    /// If false, the step rewrites nothing. It still finds the items whose file or block no longer exists, so that they
    /// can be removed and the queue cannot grow without limit.
    pub may_rewrite: bool,
}

/// The work of one command.
#[derive(Debug, Default)]
pub struct Step {
    /// The items to rewrite. They stay in the queue until a later step finds nothing more to do.
    pub rewrites: Vec<(DefragItem, Recipe)>,
    /// The items that need no work, each with the time at which it was last queued.
    pub finished: Vec<(DefragItem, u64)>,
    /// The ranges that cannot be merged until a snapshot is deleted.
    pub shared: Vec<SharedRange>,
    /// The item after which the next step starts, or `None` if the step reached the end of the queue.
    pub last: Option<DefragItem>,
}

enum Finding {
    Rewrite(DefragItem, Recipe),
    Finished,
    Shared { file: InodeId, from: u64, snapshot: SnapshotId },
    Later,
}

impl Step {
    /// Examines the items that follow `after`.
    pub fn read(view: &dyn ReadView, after: Option<DefragItem>, conditions: Conditions) -> Result<Self, StorageError> {
        let (mut step, mut bytes) = (Self::default(), 0);
        let mut examiner = Examiner { view, conditions, extents: 0 };
        let items = queue::items(view, after, ITEMS_PER_STEP)?;
        for (item, mark) in &items {
            let finding = match *item {
                _ if conditions.is_recent(*mark) => Finding::Later,
                DefragItem::Range { file, from } | DefragItem::SmallBlocks { file, from } => {
                    examiner.range(file, from)?
                }
                DefragItem::Block(block) => examiner.block(block)?,
            };
            match finding {
                Finding::Rewrite(part, recipe) => {
                    bytes += recipe.length();
                    step.rewrites.push((part, recipe));
                }
                Finding::Finished => step.finished.push((*item, *mark)),
                Finding::Shared { file, from, snapshot } => {
                    step.shared.push(SharedRange { file, from, mark: *mark, snapshot });
                }
                Finding::Later => {}
            }
            if examiner.extents >= tunables().defrag_step || bytes >= RANGES_PER_STEP * tunables().defrag_range_bytes {
                return Ok(Self { last: Some(*item), ..step });
            }
        }
        Ok(Self { last: items.get(ITEMS_PER_STEP - 1).map(|(item, _)| *item), ..step })
    }
}

impl Conditions {
    /// Returns whether the time `mark` is within `delay` of the current time. A time far in the future does not count
    /// as recent, so that a wrong clock cannot postpone a file's defragmentation for years.
    fn is_recent(&self, mark: u64) -> bool {
        u128::from(queue::mark(self.now).abs_diff(mark)) < self.delay.as_nanos()
    }

    fn allows(&self, inode: &Inode) -> bool {
        self.may_rewrite && inode.trim.is_none() && !self.is_recent(queue::mark(inode.ctime))
    }
}

struct Examiner<'v> {
    view: &'v dyn ReadView,
    conditions: Conditions,
    /// The number of extents that this step has read.
    extents: usize,
}

impl Examiner<'_> {
    fn range(&mut self, file: InodeId, start: u64) -> Result<Finding, StorageError> {
        let Some(inode) = read::inode(self.view, file)? else { return Ok(Finding::Finished) };
        if !self.conditions.allows(&inode) {
            return Ok(Finding::Later);
        }
        let mut from = start;
        while from < end_of_range(start) {
            let Some((recipe, end)) = Recipe::merge(self.view, file, from)? else { return Ok(Finding::Later) };
            self.extents += recipe.moves.len();
            if is_fragmented(&recipe) && !self.is_mostly_shared(&recipe)? {
                let coverage = Searches::for_next_command(self.view)?.coverage(self.view, file)?;
                if let Some(snapshot) = recipe.shared_with(self.view, &coverage)? {
                    return Ok(match Recipe::gather(self.view, file, from)? {
                        Some(recipe) => Finding::Rewrite(DefragItem::SmallBlocks { file, from }, recipe),
                        None => Finding::Shared { file, from: start, snapshot },
                    });
                }
                return Ok(Finding::Rewrite(DefragItem::Range { file, from }, recipe));
            }
            from = end;
        }
        Ok(Finding::Finished)
    }

    /// Returns whether most of the recipe's data comes from one block that another file also uses. Small amounts of
    /// shared data are ignored. Merging such ranges would give every clone of a disk image its own copy of the image.
    fn is_mostly_shared(&self, recipe: &Recipe) -> Result<bool, StorageError> {
        let mut bytes: BTreeMap<Option<BlockId>, u64> = BTreeMap::new();
        for piece in &recipe.pieces {
            *bytes.entry(block_of(piece)).or_default() += piece.length;
        }
        let least = (recipe.length() / 2).max(tunables().defrag_range_bytes / READS_PER_RANGE);
        match bytes.into_iter().find(|(_, bytes)| *bytes > least) {
            Some((Some(block), _)) => Ok(partition_blocks::users_of(self.view, &block, 2)?.len() > 1),
            _ => Ok(false),
        }
    }

    /// Decides whether to relocate a block. If the block has more references than one command may change, the
    /// references are split into groups, and each group gets its own new block. The block is relocated only if all the
    /// new blocks together are sufficiently smaller than the old block.
    fn block(&mut self, block: BlockId) -> Result<Finding, StorageError> {
        if !self.conditions.may_rewrite {
            return Ok(if condemned::is_referenced(self.view, &block)? { Finding::Later } else { Finding::Finished });
        }
        // An old version would keep the block alive. The block is queued again when such a version is released.
        if is_in_history(self.view, &block)? {
            return Ok(Finding::Finished);
        }
        let (mut first, mut used, mut after) = (None, 0, None);
        loop {
            let page = references(self.view, &block, after)?;
            let Some(last) = page.last() else { break };
            (after, self.extents) = (Some(*last), self.extents + page.len());
            for file in page.iter().map(|(file, _)| *file).collect::<BTreeSet<_>>() {
                if !read::inode(self.view, file)?.is_some_and(|inode| self.conditions.allows(&inode)) {
                    // The block is queued again when a file in the trash loses its reference.
                    return Ok(if trash::holds(self.view, file)? { Finding::Finished } else { Finding::Later });
                }
            }
            let recipe = Recipe::relocate(self.view, &block, &page)?;
            used += recipe.length();
            if let Some(Extent { content: ExtentContent::Block(old), .. }) = recipe.pieces.first()
                && used * 100 >= u64::from(old.block_length) * MIN_USED_PERCENT
            {
                return Ok(Finding::Finished);
            }
            first.get_or_insert(recipe);
        }
        Ok(first.map_or(Finding::Finished, |recipe| Finding::Rewrite(DefragItem::Block(block), recipe)))
    }
}

/// Returns whether a merge saves enough reads. Merging two extents saves no read if they are in the same block and have
/// a hole between them. A merge also saves nothing if the data is small enough to stay inline.
fn is_fragmented(recipe: &Recipe) -> bool {
    let is_saved = |pair: &&[Move]| {
        let (one, next) = (&pair[0].extent, &pair[1].extent);
        one.end() == next.offset || block_of(one).is_none() || block_of(one) != block_of(next)
    };
    let saved = recipe.moves.windows(2).filter(is_saved).count() as u64;
    let is_inline = recipe.pieces.iter().all(|piece| block_of(piece).is_none());
    let stays_inline = is_inline && recipe.length() <= tunables().inline_bytes as u64;
    !stays_inline && saved * tunables().defrag_range_bytes > recipe.length() * READS_PER_RANGE
}

fn block_of(extent: &Extent) -> Option<BlockId> {
    match &extent.content {
        ExtentContent::Block(reference) => Some(reference.block),
        ExtentContent::Inline(_) | ExtentContent::Unwritten => None,
    }
}
