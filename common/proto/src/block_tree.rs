//! Verifies partial reads with the BLAKE3 hash tree. A block is divided into verification groups of a fixed size. A
//! chunk server sends the requested groups together with a proof of logarithmic size, and the reader checks the groups
//! and the proof against the block hash.
//!
//! The algorithm is that of section 2.1 of the BLAKE3 paper (O'Connor, Aumasson, Neves, Wilcox-O'Hearn, 2020), with
//! groups of [`VERIFY_GROUP_BYTES`] as leaves, as in the Bao construction. A *chaining value* is the hash of a subtree
//! that is not the root.
//!
//! The proof contains the chaining values of the largest subtrees that do not overlap the data, from left to right. The
//! proof is empty if the data is the whole block, which is always the case for a block of one group.
//!
//! Verification proves that the data equals the bytes of the block at `data_offset`. Verification proves the *length*
//! of the block only if the data reaches the end of the block. A reader must therefore take the length from the file's
//! metadata, and never from the chunk server. This module performs no I/O, and no allocation size depends on a number
//! received from a peer.

use std::ops::Range;

use blake3::Hasher;
use blake3::hazmat::{ChainingValue, HasherExt, Mode, left_subtree_len, merge_subtrees_non_root, merge_subtrees_root};

use crate::block::BlockHash;
use crate::limits::VERIFY_GROUP_BYTES;

/// The size of a chaining value in bytes, both in a proof and on disk.
pub const CHAINING_VALUE_BYTES: usize = 32;

const GROUP: u32 = VERIFY_GROUP_BYTES as u32;

/// The reason why data from a server failed verification. In every case the caller should try another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The data does not consist of whole groups of a block of this length.
    #[error("{data_bytes} bytes at offset {data_offset} do not form whole groups of a block of {block_bytes} bytes")]
    Shape {
        /// Length of the block.
        block_bytes: u32,
        /// The offset of the data in the block.
        data_offset: u32,
        /// The length of the data.
        data_bytes: usize,
    },
    /// The proof has the wrong length for these groups.
    #[error("the proof has {have} bytes, but {want} are needed")]
    ProofLength {
        /// The actual length in bytes.
        have: usize,
        /// The expected length in bytes.
        want: usize,
    },
    /// The hash computed from the data and the proof differs from the block hash.
    #[error("the data does not match the block hash")]
    Hash,
}

/// The hash of a block and the chaining values of its groups, computed in one pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockTree {
    /// The block hash.
    pub hash: BlockHash,
    /// The chaining value of each group, in order. Empty if the block has only one group, because the block hash is
    /// enough to verify that group.
    pub groups: Vec<ChainingValue>,
}

impl BlockTree {
    /// Hashes a block, whose length must be between 1 and `u32::MAX` bytes.
    pub fn of(block: &[u8]) -> Self {
        if block.len() <= VERIFY_GROUP_BYTES {
            return Self { hash: BlockHash::of(block), groups: Vec::new() };
        }
        let groups: Vec<_> = block
            .chunks(VERIFY_GROUP_BYTES)
            .enumerate()
            .map(|(index, group)| subtree(group, (index * VERIFY_GROUP_BYTES) as u64))
            .collect();
        Self { hash: root_of(&groups, block.len() as u32), groups }
    }
}

/// Returns the number of groups in a block, which is at least one.
pub fn group_count(block_bytes: u32) -> u32 {
    block_bytes.div_ceil(GROUP).max(1)
}

/// Returns the number of chaining values that are stored for a block. The result is zero for a block of one group.
pub fn stored_group_count(block_bytes: u32) -> u32 {
    match group_count(block_bytes) {
        1 => 0,
        more => more,
    }
}

/// Returns the byte range of the groups that cover `length` bytes starting at `offset`, truncated at the end of the
/// block. Returns `None` if the requested range contains no byte of the block.
pub fn covering_groups(block_bytes: u32, offset: u32, length: u32) -> Option<Range<u32>> {
    if offset >= block_bytes || length == 0 {
        return None;
    }
    let last = offset.saturating_add(length).min(block_bytes) - 1;
    let end = (u64::from(last / GROUP) + 1) * u64::from(GROUP);
    Some(offset / GROUP * GROUP..end.min(u64::from(block_bytes)) as u32)
}

/// Computes the hash of a block with more than one group from the chaining values of all its groups. If the number of
/// values does not match `block_bytes`, the result is all zeros, which matches no block hash.
pub fn root_of(groups: &[ChainingValue], block_bytes: u32) -> BlockHash {
    if groups.len() < 2 || groups.len() != group_count(block_bytes) as usize {
        return BlockHash([0; 32]);
    }
    let split = left_groups(u64::from(block_bytes));
    let left = fold(&groups[..split], left_subtree_len(u64::from(block_bytes)));
    let right = fold(&groups[split..], u64::from(block_bytes) - left_subtree_len(u64::from(block_bytes)));
    BlockHash(*merge_subtrees_root(&left, &right, Mode::Hash).as_bytes())
}

/// Builds the proof for the groups in `data` (see [`covering_groups`]) from the chaining values of all groups
/// ([`BlockTree::groups`]).
pub fn proof(groups: &[ChainingValue], block_bytes: u32, data: &Range<u32>) -> Vec<u8> {
    let mut proof = Vec::new();
    if groups.len() == group_count(block_bytes) as usize {
        walk(0, u64::from(block_bytes), data, &mut |offset, length, inside| {
            if !inside {
                let first = (offset / u64::from(GROUP)) as usize;
                let count = length.div_ceil(u64::from(GROUP)) as usize;
                proof.extend_from_slice(&fold(&groups[first..first + count], length));
            }
        });
    }
    proof
}

/// Returns the proof for adjacent ranges from the proofs of the first and the last of them, each with its offset.
pub fn joined_proof(first: (u32, &[u8]), last: (u32, &[u8])) -> Vec<u8> {
    // The subtrees to the left of a range correspond to the bits of the number of its first group.
    let left =
        |(offset, proof): (u32, &[u8])| proof.len().min((offset / GROUP).count_ones() as usize * CHAINING_VALUE_BYTES);
    [&first.1[..left(first)], &last.1[left(last)..]].concat()
}

/// Checks that `data` is the content at `data_offset` of the block with the given `hash` and a length of `block_bytes`.
/// Verifying a whole block costs one ordinary hash computation.
pub fn verify(
    hash: &BlockHash,
    block_bytes: u32,
    data_offset: u32,
    data: &[u8],
    proof: &[u8],
) -> Result<(), VerifyError> {
    let end = u64::from(data_offset) + data.len() as u64;
    let whole_groups =
        data_offset.is_multiple_of(GROUP) && (end == u64::from(block_bytes) || end.is_multiple_of(u64::from(GROUP)));
    if data.is_empty() || !whole_groups || end > u64::from(block_bytes) {
        return Err(VerifyError::Shape { block_bytes, data_offset, data_bytes: data.len() });
    }
    let range = data_offset..end as u32;
    let mut siblings = 0;
    walk(0, u64::from(block_bytes), &range, &mut |_, _, inside| siblings += usize::from(!inside));
    let want = siblings * CHAINING_VALUE_BYTES;
    if proof.len() != want {
        return Err(VerifyError::ProofLength { have: proof.len(), want });
    }
    let found = if siblings == 0 {
        BlockHash::of(data)
    } else {
        let length = u64::from(block_bytes);
        let split = left_subtree_len(length);
        let mut source = Source { range, data, proof: proof.as_chunks().0.iter() };
        let left = source.chaining_value(0, split);
        let right = source.chaining_value(split, length - split);
        BlockHash(*merge_subtrees_root(&left, &right, Mode::Hash).as_bytes())
    };
    if found == *hash { Ok(()) } else { Err(VerifyError::Hash) }
}

/// Checks one verification group against its stored chaining value. If the block has only one group, `groups` is empty
/// and the group is checked against the block hash. `offset` is a multiple of [`VERIFY_GROUP_BYTES`].
pub fn group_is_whole(hash: &BlockHash, groups: &[ChainingValue], offset: u32, group: &[u8]) -> bool {
    match groups.get((offset / GROUP) as usize) {
        Some(value) => !group.is_empty() && subtree(group, u64::from(offset)) == *value,
        None => groups.is_empty() && offset == 0 && BlockHash::of(group) == *hash,
    }
}

/// Returns the number of nodes in the tree of a block. A block of one group needs none.
pub fn node_count(block_bytes: u32) -> usize {
    (2 * stored_group_count(block_bytes) as usize).saturating_sub(1)
}

/// Returns the nodes that follow from verified data and its proof, by ascending number. They suffice to prove any range
/// within the data, or within the data of several calls. Nodes are numbered from left to right, so that group `n` has
/// the number `2 * n`, and each parent lies between its two subtrees.
pub fn known_nodes(block_bytes: u32, data_offset: u32, data: &[u8], proof: &[u8]) -> Vec<(usize, ChainingValue)> {
    let mut nodes = Vec::new();
    if node_count(block_bytes) > 0 {
        let range = data_offset..data_offset + data.len() as u32;
        Source { range, data, proof: proof.as_chunks().0.iter() }.collect(0, block_bytes.into(), &mut nodes);
    }
    nodes.sort_unstable_by_key(|(number, _)| *number);
    nodes
}

/// Builds the proof for the groups in `data` from chaining values that lie at the positions of their numbers (see
/// [`known_nodes`]). If a node is missing or wrong, the proof fails verification.
pub fn proof_from_nodes(nodes: &[u8], block_bytes: u32, data: &Range<u32>) -> Vec<u8> {
    let (nodes, mut proof) = (nodes.as_chunks::<CHAINING_VALUE_BYTES>().0, Vec::new());
    walk(0, u64::from(block_bytes), data, &mut |offset, length, inside| {
        if !inside {
            proof.extend(nodes.get(node_number(offset, length)).into_iter().flatten());
        }
    });
    proof
}

fn node_number(offset: u64, length: u64) -> usize {
    let first = (offset / u64::from(GROUP)) as usize;
    if length <= u64::from(GROUP) { 2 * first } else { 2 * (first + left_groups(length)) - 1 }
}

/// The data and proof of a response, which are consumed while the tree is traversed.
struct Source<'a> {
    range: Range<u32>,
    data: &'a [u8],
    proof: std::slice::Iter<'a, [u8; CHAINING_VALUE_BYTES]>,
}

impl Source<'_> {
    /// Works like [`Self::chaining_value`], but descends to the groups, and adds every node that it passes to `nodes`.
    fn collect(&mut self, offset: u64, length: u64, nodes: &mut Vec<(usize, ChainingValue)>) -> ChainingValue {
        let value = if length <= u64::from(GROUP) || matches!(position(offset, length, &self.range), Position::Outside)
        {
            self.chaining_value(offset, length)
        } else {
            let split = left_subtree_len(length);
            let left = self.collect(offset, split, nodes);
            merge_subtrees_non_root(&left, &self.collect(offset + split, length - split, nodes), Mode::Hash)
        };
        nodes.push((node_number(offset, length), value));
        value
    }

    fn chaining_value(&mut self, offset: u64, length: u64) -> ChainingValue {
        match position(offset, length, &self.range) {
            // The proof cannot run out of chaining values here, because its length was already checked. Even if it did,
            // the default value (all zeros) would make the verification fail.
            Position::Outside => self.proof.next().copied().unwrap_or_default(),
            Position::Inside => {
                let start = (offset - u64::from(self.range.start)) as usize;
                subtree(&self.data[start..start + length as usize], offset)
            }
            Position::Across => {
                let split = left_subtree_len(length);
                let left = self.chaining_value(offset, split);
                let right = self.chaining_value(offset + split, length - split);
                merge_subtrees_non_root(&left, &right, Mode::Hash)
            }
        }
    }
}

enum Position {
    Inside,
    Outside,
    Across,
}

fn position(offset: u64, length: u64, range: &Range<u32>) -> Position {
    let (start, end) = (u64::from(range.start), u64::from(range.end));
    if start <= offset && offset + length <= end {
        Position::Inside
    } else if end <= offset || offset + length <= start {
        Position::Outside
    } else {
        Position::Across
    }
}

/// Visits, left to right, the largest subtrees that lie wholly inside or outside of `range`.
fn walk(offset: u64, length: u64, range: &Range<u32>, visit: &mut impl FnMut(u64, u64, bool)) {
    match position(offset, length, range) {
        Position::Inside => visit(offset, length, true),
        Position::Outside => visit(offset, length, false),
        Position::Across => {
            let split = left_subtree_len(length);
            walk(offset, split, range, visit);
            walk(offset + split, length - split, range, visit);
        }
    }
}

/// Returns the chaining value of the subtree that starts at `offset` and contains `bytes`.
fn subtree(bytes: &[u8], offset: u64) -> ChainingValue {
    Hasher::new().set_input_offset(offset).update(bytes).finalize_non_root()
}

/// Computes the chaining value of a subtree of `length` bytes from the chaining values of its groups.
fn fold(groups: &[ChainingValue], length: u64) -> ChainingValue {
    match groups {
        [only] => *only,
        _ => {
            let (left, right) = groups.split_at(left_groups(length));
            let split = left_subtree_len(length);
            merge_subtrees_non_root(&fold(left, split), &fold(right, length - split), Mode::Hash)
        }
    }
}

/// Returns the number of groups in the left child of a subtree that has more than one group.
fn left_groups(length: u64) -> usize {
    (left_subtree_len(length) / u64::from(GROUP)) as usize
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn block(bytes: usize, seed: u64) -> Vec<u8> {
        let mut state = seed | 1;
        (0..bytes)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 56) as u8
            })
            .collect()
    }

    /// Returns block sizes around every group boundary of small trees, and around a few boundaries of large trees.
    fn sizes() -> Vec<usize> {
        let mut sizes: Vec<usize> = vec![1, 2, 1023, 1024, 1025, 4096];
        for groups in (1..=17).chain([31, 32, 33, 64, 255, 256]) {
            let edge: usize = groups * VERIFY_GROUP_BYTES;
            sizes.extend([edge - 1025, edge - 1024, edge - 1023, edge - 1, edge, edge + 1, edge + 1024, edge + 1025]);
        }
        sizes
    }

    #[test]
    fn tree_hash_is_the_plain_hash() {
        for size in sizes() {
            let bytes = block(size, 7);
            let tree = BlockTree::of(&bytes);
            assert_eq!(tree.hash, BlockHash::of(&bytes), "{size} bytes");
            assert_eq!(tree.groups.len(), stored_group_count(size as u32) as usize, "{size} bytes");
            if !tree.groups.is_empty() {
                assert_eq!(root_of(&tree.groups, size as u32), tree.hash, "{size} bytes");
            }
        }
    }

    #[test]
    fn every_single_group_verifies() {
        for size in sizes().into_iter().filter(|size| *size <= 18 * VERIFY_GROUP_BYTES) {
            let bytes = block(size, 3);
            let tree = BlockTree::of(&bytes);
            for offset in (0..size as u32).step_by(VERIFY_GROUP_BYTES) {
                let range = covering_groups(size as u32, offset, 1).unwrap();
                let data = &bytes[range.start as usize..range.end as usize];
                let proof = proof(&tree.groups, size as u32, &range);
                assert_eq!(verify(&tree.hash, size as u32, offset, data, &proof), Ok(()), "{size} at {offset}");
                assert!(group_is_whole(&tree.hash, &tree.groups, offset, data), "{size} at {offset}");
            }
        }
    }

    #[test]
    fn proof_of_a_large_block_is_logarithmic() {
        let size = crate::limits::MAX_BLOCK_BYTES as u32;
        let tree = BlockTree::of(&block(size as usize, 1));
        let range = covering_groups(size, 1 << 20, 4096).unwrap();
        assert_eq!(range.len(), VERIFY_GROUP_BYTES);
        assert_eq!(proof(&tree.groups, size, &range).len(), 8 * CHAINING_VALUE_BYTES);
        assert!(proof(&tree.groups, size, &(0..size)).is_empty());
    }

    #[test]
    fn the_nodes_of_two_adjacent_ranges_prove_every_range_within_them() {
        for size in [1, GROUP, GROUP + 1, 4 * GROUP, 7 * GROUP - 5] {
            let bytes = block(size as usize, 5);
            let (tree, groups) = (BlockTree::of(&bytes), group_count(size));
            let bytes_of = |first: u32, end: u32| first * GROUP..size.min(end * GROUP);
            let within = |first, end| (first..end).flat_map(move |from| (from + 1..=end).map(move |to| (from, to)));
            for (first, end) in within(0, groups) {
                let (mut nodes, middle) = (vec![[0; CHAINING_VALUE_BYTES]; node_count(size)], (first + end) / 2);
                for range in [bytes_of(first, middle), bytes_of(middle, end)].iter().filter(|range| !range.is_empty()) {
                    let (data, proof) =
                        (&bytes[range.start as usize..][..range.len()], proof(&tree.groups, size, range));
                    known_nodes(size, range.start, data, &proof).into_iter().for_each(|(at, node)| nodes[at] = node);
                }
                for range in within(first, end).map(|(from, to)| bytes_of(from, to)) {
                    assert_eq!(proof_from_nodes(nodes.as_flattened(), size, &range), proof(&tree.groups, size, &range));
                }
            }
        }
    }

    #[test]
    fn covering_groups_are_cut_at_the_end() {
        assert_eq!(covering_groups(100, 0, 1), Some(0..100));
        assert_eq!(covering_groups(100, 99, u32::MAX), Some(0..100));
        assert_eq!(covering_groups(100, 100, 1), None);
        assert_eq!(covering_groups(100, 0, 0), None);
        assert_eq!(covering_groups(u32::MAX, u32::MAX - 1, 9), Some(u32::MAX / GROUP * GROUP..u32::MAX));
        assert_eq!(covering_groups(3 * GROUP, GROUP - 1, 2), Some(0..2 * GROUP));
    }

    #[test]
    fn misshapen_answers_are_refused() {
        let bytes = block(5 * VERIFY_GROUP_BYTES + 7, 9);
        let tree = BlockTree::of(&bytes);
        let size = bytes.len() as u32;
        let shape =
            |offset, data: &[u8]| matches!(verify(&tree.hash, size, offset, data, &[]), Err(VerifyError::Shape { .. }));
        assert!(shape(0, &[]));
        assert!(shape(1, &bytes[1..]));
        assert!(shape(0, &bytes[..100]));
        assert!(shape(5 * GROUP, &[0; 8]));
        assert!(shape(6 * GROUP, &[0; 8]));
        assert_eq!(verify(&tree.hash, size, 0, &bytes, &[]), Ok(()));
        assert_eq!(verify(&tree.hash, size, 0, &bytes, &[0; 32]), Err(VerifyError::ProofLength { have: 32, want: 0 }));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn random_ranges_verify_and_no_flip_does(
            size in 1usize..40 * VERIFY_GROUP_BYTES,
            place in 0.0f64..1.0,
            length in 1u32..10 * GROUP,
            flip in any::<prop::sample::Index>(),
            bit in 0u8..8,
        ) {
            let bytes = block(size, size as u64);
            let tree = BlockTree::of(&bytes);
            let size = size as u32;
            let range = covering_groups(size, (f64::from(size) * place) as u32, length).unwrap();
            let mut data = bytes[range.start as usize..range.end as usize].to_vec();
            let mut proof = proof(&tree.groups, size, &range);
            prop_assert_eq!(verify(&tree.hash, size, range.start, &data, &proof), Ok(()));

            // A wrong block length is rejected if the data reaches the end of the block, or if the length changes the
            // tree around the data. In the remaining cases the data is still correct.
            for wrong in [size - 1, size + 1, size + GROUP, size * 2] {
                let reaches_end = range.end == size;
                prop_assert!(!reaches_end || verify(&tree.hash, wrong, range.start, &data, &proof).is_err());
            }
            // Correct groups at the wrong offset are rejected.
            if range.end + GROUP <= size {
                prop_assert!(verify(&tree.hash, size, range.start + GROUP, &data, &proof).is_err());
            }

            let at = flip.index(data.len() + proof.len());
            let byte = if at < data.len() { &mut data[at] } else { &mut proof[at - range.len()] };
            *byte ^= 1 << bit;
            prop_assert_eq!(verify(&tree.hash, size, range.start, &data, &proof), Err(VerifyError::Hash));
            if at < data.len() {
                let group = at / VERIFY_GROUP_BYTES * VERIFY_GROUP_BYTES;
                let end = (group + VERIFY_GROUP_BYTES).min(data.len());
                prop_assert!(!group_is_whole(&tree.hash, &tree.groups, range.start + group as u32, &data[group..end]));
            }
        }
    }

    #[test]
    fn the_proofs_of_adjacent_ranges_join() {
        let length = 11 * GROUP - 3;
        let groups = BlockTree::of(&Vec::from_iter((0..length).map(|at| (at / 251) as u8))).groups;
        let of = |from: u32, to: u32| proof(&groups, length, &(from * GROUP..length.min(to * GROUP)));
        for (from, middle, to) in
            (0..11).flat_map(|a| (a + 1..11).flat_map(move |b| (b + 1..12).map(move |c| (a, b, c))))
        {
            let joined = joined_proof((from * GROUP, &of(from, middle)), (middle * GROUP, &of(middle, to)));
            assert_eq!(joined, of(from, to), "{from}, {middle}, {to}");
        }
    }
}
