//! The two cluster-wide numbers that garbage collection needs. They are replicated, and take 16 bytes regardless of how
//! many blocks have been collected.

use cairn_proto::ids::Generation;

/// The progress of garbage collection. A generation is a number that increases whenever blocks are condemned (marked
/// for deletion). The watermark holds two values: the newest generation, and the newest generation whose deletion
/// records have been removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Watermark {
    /// The newest generation. The leader sends it to all chunk servers.
    pub generation: Generation,
    /// Replicas from generations below this value may have been deleted, even if the block has no deletion record.
    pub floor: Generation,
}

impl Watermark {
    /// Marks a block for deletion by beginning a new generation. `is_referenced` must say whether a file references the
    /// block *when the command is applied*. Returns the generation for the block's deletion record: replicas from older
    /// generations will be deleted. Returns None if a file references the block. This happens if the block gained a
    /// reference after the leader chose it for deletion.
    pub fn condemn(&mut self, is_referenced: bool) -> Option<Generation> {
        if is_referenced {
            return None;
        }
        self.generation.0 += 1;
        Some(self.generation)
    }

    /// Updates the watermark when a block's deletion record is removed. `condemned` is the generation in that record.
    /// The record may be removed once every owner has confirmed that it has no older replica, or once a file references
    /// the block again. This function raises `floor`, so that commits cannot rely on the deleted replicas even though
    /// the record is gone.
    pub fn close(&mut self, condemned: Generation) {
        self.floor = self.floor.max(condemned);
    }
}
