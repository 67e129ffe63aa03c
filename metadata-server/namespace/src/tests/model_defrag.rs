//! The leader's part of defragmentation for the random commands. A step is planned at one moment and applied at a later
//! one, so that any other command can come in between. The model does not know about defragmentation, because nothing
//! that it predicts may change.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{InodeId, SessionId};

use super::model::Model;
use crate::command::{Action, DefragItem, Defragmented, Rewrite};
use crate::defrag::queue;
use crate::defrag::recipe::Recipe;
use crate::defrag::step::{Conditions, Step};
use crate::keys::{self, Counter};
use crate::storage::ReadView;
use crate::{cluster, condemned, file_map, read};

#[derive(Default)]
pub(super) struct Defragmenter {
    after: Option<DefragItem>,
    planned: Option<Defragmented>,
}

impl Defragmenter {
    /// Returns the planned step if there is one. Otherwise plans the next step, and returns a step of the scan.
    pub(super) fn next(&mut self, view: &dyn ReadView, model: &mut Model, now: Timestamp) -> Action {
        if let Some(planned) = self.planned.take() {
            return Action::Defragment(planned);
        }
        let step = Step::read(view, self.after, Conditions { now, delay: Duration::ZERO, may_rewrite: true }).unwrap();
        self.after = step.last;
        self.planned = Some(command(view, &step, |recipe| {
            let bytes = compose(model, &recipe.pieces);
            let hash = BlockHash::of(&bytes);
            model.blocks.insert(BlockId { pool: recipe.pool, hash }, bytes);
            hash
        }));
        Action::ScanForDefrag
    }
}

/// Returns the command for a step. `store` returns the hash of a recipe's block.
pub(super) fn command(view: &dyn ReadView, step: &Step, mut store: impl FnMut(&Recipe) -> BlockHash) -> Defragmented {
    let rewrite = |(item, recipe): &(DefragItem, Recipe)| Rewrite {
        item: *item,
        digest: recipe.digest().unwrap(),
        block: BlockId { pool: recipe.pool, hash: store(recipe) },
    };
    Defragmented {
        rewrites: step.rewrites.iter().map(rewrite).collect(),
        finished: step.finished.clone(),
        table: cluster::table_epoch(view).unwrap(),
        generation: condemned::watermark(view).unwrap().generation,
        newest_session: SessionId(read::counter(view, Counter::LastSession, 0).unwrap()),
    }
}

fn compose(model: &Model, pieces: &[Extent]) -> Bytes {
    let mut bytes = Vec::new();
    for piece in pieces {
        assert_eq!(piece.offset, bytes.len() as u64);
        bytes.extend_from_slice(match &piece.content {
            ExtentContent::Inline(inline) => inline,
            ExtentContent::Block(old) => {
                &model.blocks[&old.block][old.block_offset as usize..][..piece.length as usize]
            }
            ExtentContent::Unwritten => panic!("a recipe contains {piece:?}"),
        });
    }
    bytes.into()
}

/// Returns whether all queued work is done.
pub(super) fn is_done(view: &dyn ReadView) -> bool {
    read::raw(view, &keys::defrag_scan()).unwrap().is_none()
        && queue::items(view, None, 1).unwrap().is_empty()
        && condemned::unreferenced(view, None, 1).unwrap().is_empty()
}

/// Asserts that no block is more than 1.25 times as large as the extents that use it.
pub(super) fn assert_no_wasted_space(view: &dyn ReadView, model: &Model) {
    let mut used: BTreeMap<BlockId, u64> = BTreeMap::new();
    for id in model.nodes.keys().map(|id| InodeId(*id)) {
        for extent in file_map::touching(view, id, &read::named_inode(view, id).unwrap(), (0, u64::MAX)).unwrap() {
            if let ExtentContent::Block(reference) = extent.content {
                assert_eq!(reference.block_length as usize, model.blocks[&reference.block].len());
                *used.entry(reference.block).or_default() += extent.length;
            }
        }
    }
    for (block, used) in used {
        let length = model.blocks[&block].len() as u64;
        assert!(length * 4 <= used * 5, "files use only {used} of the {length} bytes of {block}");
    }
}
