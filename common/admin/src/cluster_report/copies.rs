//! Reports how many replicas blocks have, as text and as JSON. The JSON field names are a stable interface: fields may
//! be added but never renamed.

use std::fmt::{self, Write as _};

use cairn_proto::protocol::classes::StoredPool;
use cairn_proto::protocol::redundancy::Redundancy;
use serde::Serialize;

/// The replica counts of the blocks that files reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CopiesView {
    /// The lowest replica count of any block.
    pub fewest: u8,
    /// The number of under-replicated blocks for each replica count. Element `n` counts the blocks that have `n`
    /// replicas.
    pub blocks_by_copies: Vec<u64>,
    /// Whether the counts are complete. The value is false while blocks are still being counted or some servers have
    /// not reported. In that case, more blocks may be under-replicated than are listed.
    pub counted: bool,
    /// The inode numbers of files that reference a block with no replica. The list is truncated if there are many.
    pub damaged_files: Vec<u64>,
    /// The replication factors of directories, snapshots and backups that differ from the cluster's default.
    pub folder_replicas: Vec<u8>,
    /// Whether some files do not have their directory's replication factor yet.
    pub converting: bool,
    #[serde(skip)]
    pub replicas: u8,
}

impl CopiesView {
    pub fn of(redundancy: &Redundancy) -> Self {
        let mut damaged_files: Vec<u64> =
            redundancy.lost.iter().flat_map(|lost| &lost.files).map(|inode| inode.0).collect();
        damaged_files.sort_unstable();
        damaged_files.dedup();
        Self {
            fewest: redundancy.fewest_copies,
            blocks_by_copies: redundancy.blocks_by_copies.clone(),
            counted: redundancy.is_complete,
            damaged_files,
            folder_replicas: redundancy.folder_replicas.clone(),
            converting: redundancy.is_converting,
            replicas: redundancy.replicas,
        }
    }

    /// Takes into account the blocks that have all their replicas, but fewer than the default.
    pub fn with(self, pools: &[StoredPool]) -> Self {
        let factors = pools.iter().filter(|stored| stored.has_blocks).map(|stored| stored.pool.copies(self.replicas));
        Self { fewest: factors.fold(self.fewest, u8::min), ..self }
    }

    /// Describes the replication factors in use, for display.
    pub(super) fn wanted(&self) -> String {
        let others: Vec<String> = self.folder_replicas.iter().map(u8::to_string).collect();
        match others.is_empty() {
            true => self.replicas.to_string(),
            false => format!("{} (in some directories, snapshots or backups {})", self.replicas, others.join(" or ")),
        }
    }
}

impl fmt::Display for CopiesView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let few: u64 = self.blocks_by_copies.iter().sum();
        let progress = if self.counted { "" } else { " (still being counted, there may be more)" };
        if few == 0 {
            return match self.counted {
                true => writeln!(f, "copies    every block has {}", self.wanted()),
                false => writeln!(f, "copies    being counted"),
            };
        }
        let mut numbers = String::new();
        for (copies, blocks) in self.blocks_by_copies.iter().enumerate().filter(|(_, blocks)| **blocks > 0) {
            let comma = if numbers.is_empty() { "" } else { ", " };
            write!(numbers, "{comma}{} {copies}", super::text::counted_with(*blocks, "block", super::text::HAS))?;
        }
        writeln!(f, "copies    {numbers} of {}{progress}", self.wanted())
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::{BlockHash, BlockId};
    use cairn_proto::ids::{InodeId, PoolId};
    use cairn_proto::protocol::redundancy::LostBlock;

    use super::*;

    fn text(blocks_by_copies: Vec<u64>, is_complete: bool) -> String {
        let block = BlockId { pool: PoolId(0), hash: BlockHash([1; 32]) };
        let lost = vec![LostBlock { block, files: vec![InodeId(42)] }];
        let lost = if blocks_by_copies.first() > Some(&0) { lost } else { Vec::new() };
        CopiesView::of(&Redundancy {
            replicas: 3,
            fewest_copies: 0,
            blocks_by_copies,
            is_complete,
            lost,
            folder_replicas: Vec::new(),
            is_converting: false,
        })
        .to_string()
    }

    #[test]
    fn the_truth_is_said_in_words() {
        assert_eq!(text(vec![0, 0, 0], true), "copies    every block has 3\n");
        assert_eq!(text(vec![0, 0, 0], false), "copies    being counted\n");
        assert_eq!(text(vec![0, 1, 2], true), "copies    1 block has 1, 2 blocks have 2 of 3\n");
        assert_eq!(text(vec![0, 120, 900], true), "copies    120 blocks have 1, 900 blocks have 2 of 3\n");
        let damaged = text(vec![2, 0, 0], false);
        assert!(damaged.contains("2 blocks have 0 of 3 (still"), "{damaged}");
    }
}
