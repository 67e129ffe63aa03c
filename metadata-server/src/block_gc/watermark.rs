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
    /// A replica that was stored in a generation below this value may have been deleted even if its block has no
    /// deletion record.
    pub floor: Generation,
}

impl Watermark {
    /// Begins a new generation for a block that no file references *when the command is applied*. Returns the
    /// generation for the block's record: replicas below that generation will be deleted. Returns None if a file
    /// references the block, which means that the leader's earlier observation is out of date.
    pub fn condemn(&mut self, is_referenced: bool) -> Option<Generation> {
        if is_referenced {
            return None;
        }
        self.generation.0 += 1;
        Some(self.generation)
    }

    /// Accounts for the removal of the deletion record of a block that was marked for deletion in generation
    /// `condemned`. The record may be removed once every owner has confirmed that it has no older replica, or a file
    /// references the block again. This function raises `floor`, which from then on keeps commits from relying on the
    /// deleted replicas.
    pub fn close(&mut self, condemned: Generation) {
        self.floor = self.floor.max(condemned);
    }
}
