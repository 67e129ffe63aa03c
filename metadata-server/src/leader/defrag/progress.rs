//! The progress of defragmentation during one leader's term, for administrators and the metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_proto::extent::ExtentContent;
use cairn_proto::protocol::defrag::DefragWork;
use cairn_proto::protocol::metadata::Mutation;
use cairn_runtime::telemetry::metric_names as names;
use parking_lot::Mutex;

use crate::leader::replication::obstacle::Obstacle;
use crate::namespace::command::DefragItem;
use crate::namespace::defrag::recipe::Recipe;

/// The progress during one leader's term.
#[derive(Default)]
pub(crate) struct DefragProgress {
    pub(super) done: Mutex<DefragWork>,
    /// The reason why a block could not be stored during the current or the last pass through the queue.
    pub(crate) failure: Mutex<Option<Obstacle>>,
    /// The bytes of blocks that applications have committed. The worker yields to them.
    pub(super) committed: AtomicU64,
}

impl DefragProgress {
    /// Counts the data that a client's mutation has stored in blocks.
    pub(crate) fn count_commits(&self, mutation: &Mutation) {
        match mutation {
            Mutation::Batch { operations } => operations.iter().for_each(|logged| self.count_commits(&logged.mutation)),
            Mutation::CommitStored { extents, .. }
            | Mutation::CommitMerged { extents, .. }
            | Mutation::Flush { extents, .. } => {
                for new in extents.iter().filter(|new| matches!(new.extent.content, ExtentContent::Block(_))) {
                    self.committed.fetch_add(new.extent.length, Ordering::Relaxed);
                }
            }
            _ => {}
        }
    }

    /// Counts a rewrite that the state machine has performed.
    pub(super) fn count(&self, item: &DefragItem, recipe: &Recipe) {
        let (extents, blocks) = match item {
            DefragItem::Range { .. } => (recipe.moves.len() as u64, 0),
            DefragItem::Block(_) => (0, 1),
            DefragItem::SmallBlocks { .. } => (0, recipe.moves.len() as u64),
        };
        metrics::counter!(names::DEFRAG_MERGED_EXTENTS).increment(extents);
        metrics::counter!(names::DEFRAG_RELOCATED_BLOCKS).increment(blocks);
        metrics::counter!(names::DEFRAG_WRITTEN_BYTES).increment(recipe.length());
        let mut done = self.done.lock();
        done.merged_extents += extents;
        done.relocated_blocks += blocks;
        done.written_bytes += recipe.length();
    }
}
