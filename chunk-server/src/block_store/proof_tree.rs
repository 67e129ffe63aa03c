//! The hash trees of recently read blocks. A proof for one group of a block of 4 MiB takes a disk read and 247 hash
//! computations, whereas a cached tree already contains every value of every proof. A tree is checked against the block
//! hash when it is built, so it does not depend on a record and never becomes stale.

use std::ops::Range;
use std::sync::Arc;

use blake3::hazmat::{ChainingValue, Mode, merge_subtrees_non_root, merge_subtrees_root};
use cairn_proto::block::BlockHash;
use cairn_proto::limits::VERIFY_GROUP_BYTES;
use parking_lot::Mutex;

/// The number of trees that one disk caches. A tree has at most 16 KiB.
const SLOTS: usize = 1024;

/// The chaining values of a block with more than one group.
pub(super) struct ProofTree {
    hash: BlockHash,
    /// The levels from the groups up to the two children of the root. A node without a sibling moves up unchanged.
    levels: Vec<Vec<ChainingValue>>,
}

impl ProofTree {
    /// Builds the tree from the chaining values of the groups. Returns `None` if they do not match the block hash.
    pub(super) fn build(hash: BlockHash, groups: &[ChainingValue]) -> Option<Self> {
        let parent = |children: &[ChainingValue]| match children {
            [left, right] => merge_subtrees_non_root(left, right, Mode::Hash),
            _ => children[0],
        };
        let (mut levels, mut level) = (Vec::new(), groups.to_vec());
        while level.len() > 2 {
            let parents = level.chunks(2).map(parent).collect();
            levels.push(std::mem::replace(&mut level, parents));
        }
        let [left, right] = &level[..] else { return None };
        let is_intact = *merge_subtrees_root(left, right, Mode::Hash).as_bytes() == hash.0;
        levels.push(level);
        is_intact.then_some(Self { hash, levels })
    }

    /// Returns the same proof as [`cairn_proto::block_tree::proof`] for a non-empty range of whole groups.
    pub(super) fn proof(&self, data: &Range<u32>) -> Vec<u8> {
        let (first, last) = (data.start as usize / VERIFY_GROUP_BYTES, (data.end as usize - 1) / VERIFY_GROUP_BYTES);
        let levels = self.levels.iter().enumerate();
        let left = levels.clone().rev().filter_map(|(height, level)| {
            let node = first >> height;
            if node % 2 == 1 { level.get(node - 1) } else { None }
        });
        let right = levels.filter_map(|(height, level)| {
            let node = last >> height;
            if node.is_multiple_of(2) { level.get(node + 1) } else { None }
        });
        left.chain(right).copied().collect::<Vec<ChainingValue>>().into_flattened()
    }
}

/// The cached trees of one disk. The block hash determines the slot of a tree, and a new tree replaces the old one.
pub(super) struct ProofTrees(Vec<Mutex<Option<Arc<ProofTree>>>>);

impl Default for ProofTrees {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| Mutex::default()).collect())
    }
}

impl ProofTrees {
    pub(super) fn find(&self, hash: &BlockHash) -> Option<Arc<ProofTree>> {
        self.slot(hash).lock().clone().filter(|tree| tree.hash == *hash)
    }

    pub(super) fn insert(&self, tree: Arc<ProofTree>) {
        let slot = self.slot(&tree.hash);
        *slot.lock() = Some(tree);
    }

    fn slot(&self, hash: &BlockHash) -> &Mutex<Option<Arc<ProofTree>>> {
        // The first bytes determine the partition, so they are not evenly distributed on one disk.
        &self.0[usize::from(u16::from_le_bytes([hash.0[30], hash.0[31]])) % SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::block_tree::{covering_groups, proof, root_of};

    use super::*;

    const GROUP: u32 = VERIFY_GROUP_BYTES as u32;

    #[test]
    fn proofs_equal_those_of_the_protocol_and_a_wrong_value_gives_no_tree() {
        for count in (2..=19).chain([255, 256]) {
            let (mut groups, bytes) = (Vec::from_iter((0..count).map(|n| [n as u8; 32])), count * GROUP - 5);
            let hash = root_of(&groups, bytes);
            let tree = ProofTree::build(hash, &groups).unwrap();
            for first in (0..count).step_by(1 + count as usize / 20) {
                for length in (1..=count - first).step_by(1 + count as usize / 20).chain([count]) {
                    let range = covering_groups(bytes, first * GROUP, length * GROUP).unwrap();
                    assert_eq!(tree.proof(&range), proof(&groups, bytes, &range), "{range:?} of {count} groups");
                }
            }
            assert!(ProofTree::build(hash, &groups[1..]).is_none());
            groups[count as usize / 2][7] ^= 1;
            assert!(ProofTree::build(hash, &groups).is_none());
        }
    }

    #[test]
    fn a_tree_is_replaced_only_by_another_tree_for_its_slot() {
        let hash = |number: usize| {
            let mut hash = [0; 32];
            hash[30..].copy_from_slice(&(number as u16).to_le_bytes());
            BlockHash(hash)
        };
        let trees = ProofTrees::default();
        (0..=SLOTS).for_each(|number| trees.insert(Arc::new(ProofTree { hash: hash(number), levels: Vec::new() })));
        assert!(trees.find(&hash(0)).is_none());
        assert!((1..=SLOTS).all(|number| trees.find(&hash(number)).is_some()));
    }
}
