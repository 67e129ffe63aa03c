//! The two cluster-wide numbers that garbage collection needs. They are replicated, and take 16 bytes regardless of how
//! many blocks have been collected.

use cairn_proto::ids::Generation;

/// The progress of garbage collection. A generation is a number that increases whenever blocks are condemned (marked
/// for deletion). The watermark holds the newest generation, and the newest generation whose deletion records were
/// closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Watermark {
    /// The newest generation. The leader sends it to all chunk servers.
    pub generation: Generation,
    /// Blocks that were put in a generation below this one may have been deleted, with no record left.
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

    /// Closes the deletion record of a block that was condemned in generation `condemned`. Either every owner has
    /// confirmed that it has no older replica, or a file references the block again. From then on, `floor` takes the
    /// place of the record in keeping commits from relying on deleted replicas.
    pub fn close(&mut self, condemned: Generation) {
        self.floor = self.floor.max(condemned);
    }
}
