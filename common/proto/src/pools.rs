//! The numbering of pools and their partitions. In addition to the default pool, there is one *directory pool* for each
//! combination of a disk label with a replication factor or an erasure code.
//!
//! Extents name a *coded pool*, which has no rows in the partition table. Its shards are stored in the *shard pools*
//! that follow it, one for each position, whose rows have one owner.
//!
//! Partition numbers sort in the same order as block IDs, even across pools: the blocks of a higher partition have
//! higher IDs. A range of partitions therefore corresponds to a contiguous range of block IDs.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ids::{PartitionId, PoolId};
use crate::limits::MAX_REPLICAS;

/// The ID of a directory pool is the sum of this value, the offset of its label, and its slot. The slot of a replicated
/// pool is its replication factor.
const FOLDER_POOLS: u16 = 0x100;
/// The number of slots that each label has.
const SLOTS: u16 = 64;
/// The maximum number of partitions of a directory pool. The rows of all pools must fit into one message.
const FOLDER_POOL_PARTITIONS: u32 = 4096;
/// The number of low bits of a partition ID that hold the partition's index within its pool. The remaining high bits
/// identify the pool.
const INDEX_BITS: u32 = 24;

/// The kind of a disk, as an administrator has declared it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DiskLabel {
    /// A hard disk.
    Hdd = 1,
    /// A solid-state disk.
    Ssd = 2,
}

impl DiskLabel {
    /// No label and each label, at the positions of their numbers.
    pub const CHOICES: [Option<Self>; 3] = [None, Some(Self::Hdd), Some(Self::Ssd)];

    /// Returns the word for a label, or for the lack of one.
    pub fn word(label: Option<Self>) -> &'static str {
        ["none", "hdd", "ssd"][label.map_or(0, |label| label as usize)]
    }
}

/// An erasure code. Any `data` of its shards are enough to restore a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code {
    data: u8,
    parity: u8,
    slot: u16,
}

impl Code {
    /// The supported codes.
    pub const ALL: [Self; 3] = [
        Self { data: 2, parity: 1, slot: 16 },
        Self { data: 4, parity: 2, slot: 20 },
        Self { data: 8, parity: 3, slot: 32 },
    ];

    /// Returns the number of data shards, which have the first positions.
    pub fn data(self) -> u8 {
        self.data
    }

    /// Returns the number of parity shards, which is the number of shards that may be lost.
    pub fn parity(self) -> u8 {
        self.parity
    }

    /// Returns the number of all shards.
    pub fn width(self) -> u8 {
        self.data + self.parity
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl PoolId {
    /// Returns the directory pool with the given replication factor, which must be from 1 to [`MAX_REPLICAS`].
    pub fn with_replicas(replicas: u8) -> Self {
        Self(FOLDER_POOLS + u16::from(replicas))
    }

    /// Returns the coded pool on the disks without a label.
    pub fn with_code(code: Code) -> Self {
        Self(FOLDER_POOLS + code.slot)
    }

    /// Returns the directory pool that is like this one, but uses the disks with the given label.
    #[must_use]
    pub fn with_label(self, label: Option<DiskLabel>) -> Self {
        self.slot().map_or(self, |slot| Self(FOLDER_POOLS + label.map_or(0, |label| label as u16) * SLOTS + slot))
    }

    /// Returns all possible directory pools in ascending order, each with its permanent number below 64.
    pub fn directory_pools() -> impl Iterator<Item = (u32, Self)> {
        let unlabelled = || (1..=MAX_REPLICAS).map(Self::with_replicas).chain(Code::ALL.map(Self::with_code));
        let of_label = move |(first, label)| (first..).zip(unlabelled().map(move |pool| pool.with_label(label)));
        [1, 17, 33].into_iter().zip(DiskLabel::CHOICES).flat_map(of_label)
    }

    fn slot(self) -> Option<u16> {
        let number = self.0.checked_sub(FOLDER_POOLS)?;
        (usize::from(number / SLOTS) < DiskLabel::CHOICES.len()).then_some(number % SLOTS)
    }

    /// Returns the label of the disks that the pool uses.
    pub fn label(self) -> Option<DiskLabel> {
        *DiskLabel::CHOICES.get(usize::from(self.0.checked_sub(FOLDER_POOLS)? / SLOTS))?
    }

    /// Returns the replication factor of a replicated directory pool, or `None` for any other pool.
    pub fn replicas(self) -> Option<u8> {
        self.slot().map(|slot| slot as u8).filter(|replicas| (1..=MAX_REPLICAS).contains(replicas))
    }

    /// Returns the code of a coded pool, or `None` for any other pool.
    pub fn code(self) -> Option<Code> {
        let slot = self.slot()?;
        Code::ALL.into_iter().find(|code| code.slot == slot)
    }

    /// Returns the code and the position of a shard pool, or `None` for any other pool.
    pub fn shard(self) -> Option<(Code, u8)> {
        let slot = self.slot()?;
        let position = |code: Code| Some((code, slot.checked_sub(code.slot + 1)? as u8));
        Code::ALL.into_iter().filter_map(position).find(|(code, position)| *position < code.width())
    }

    /// Returns whether this is a replicated or a coded directory pool.
    pub fn is_directory_pool(self) -> bool {
        self.replicas().is_some() || self.code().is_some()
    }

    /// Returns whether the pool has a label or a code.
    pub fn needs_classes(self) -> bool {
        let pool = self.whole();
        pool.code().is_some() || pool.replicas().is_some() && pool.label().is_some()
    }

    /// Returns the coded pool of a shard pool, and any other pool itself.
    #[must_use]
    pub fn whole(self) -> Self {
        self.shard().map_or(self, |(_, position)| Self(self.0 - 1 - u16::from(position)))
    }

    /// Returns the pools in which this pool's data is stored: the shard pools of a coded pool, or else the pool itself.
    pub fn parts(self) -> impl Iterator<Item = Self> + Clone {
        self.code().map_or(0..=0, |code| 1..=u16::from(code.width())).map(move |offset| Self(self.0 + offset))
    }

    /// Returns the number of failures that destroy a block. `default` is the replication factor of the default pool.
    pub fn copies(self, default: u8) -> u8 {
        let of_code = || self.code().map(|code| code.parity + 1);
        self.replicas().or_else(of_code).or(self.shard().map(|_| 1)).unwrap_or(default)
    }

    /// Returns the number of servers over which a block is spread. `default` is as in [`Self::copies`].
    pub fn width(self, default: u8) -> u8 {
        self.code().map_or_else(|| self.copies(default), Code::width)
    }

    /// Returns the pool without a label whose replicas tolerate as many failures as this pool. `default` is as in
    /// [`Self::copies`].
    #[must_use]
    pub fn replicated(self, default: u8) -> Self {
        match self.copies(default) {
            copies if copies == default => Self::DEFAULT,
            copies => Self::with_replicas(copies),
        }
    }

    /// Returns the IDs of the pool's partitions, in a cluster whose default pool has `of_default` partitions.
    pub fn partitions(self, of_default: u32) -> Range<u32> {
        if !self.whole().is_directory_pool() {
            return 0..of_default;
        }
        let first = u32::from(self.0 - FOLDER_POOLS) << INDEX_BITS;
        first..first + of_default.min(FOLDER_POOL_PARTITIONS)
    }
}

impl PartitionId {
    /// Returns the pool that the partition belongs to.
    pub fn pool(self) -> PoolId {
        match (self.0 >> INDEX_BITS) as u16 {
            0 => PoolId::DEFAULT,
            number => PoolId(FOLDER_POOLS + number),
        }
    }

    /// Returns the index of the partition within its pool.
    pub fn index(self) -> u32 {
        self.0 % (1 << INDEX_BITS)
    }

    /// Returns the partition with the same index in another pool.
    #[must_use]
    pub fn in_pool(self, pool: PoolId) -> Self {
        Self(pool.partitions(1).start + self.index())
    }

    /// Returns the partitions whose rows store this partition's data; see [`PoolId::parts`].
    pub fn parts(self) -> impl Iterator<Item = Self> + Clone {
        self.pool().parts().map(move |pool| self.in_pool(pool))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::{BlockHash, BlockId};

    fn all_pools() -> Vec<PoolId> {
        let with_shards = |(_, pool): (u32, PoolId)| pool.code().map(|_| pool).into_iter().chain(pool.parts());
        [PoolId::DEFAULT].into_iter().chain(PoolId::directory_pools().flat_map(with_shards)).collect()
    }

    #[test]
    fn partitions_are_in_the_order_of_their_blocks() {
        let pools = all_pools().into_iter();
        let blocks = pools.flat_map(|pool| [0, 0x80, 0xff].map(|byte| BlockId { pool, hash: BlockHash([byte; 32]) }));
        let blocks: Vec<BlockId> = blocks.collect();
        assert!(blocks.is_sorted_by(|a, b| a < b));
        for count in [1, 16, 131_072] {
            assert!(blocks.is_sorted_by_key(|block| block.partition(count)));
            for block in &blocks {
                let partition = block.partition(count);
                assert!(partition.pool() == block.pool && block.pool.partitions(count).contains(&partition.0));
                assert!(partition.parts().eq(block.parts().map(|part| part.partition(count))));
            }
        }
    }

    #[test]
    fn each_number_has_at_most_one_meaning() {
        let known = all_pools();
        for pool in (0..=u16::MAX).map(PoolId).filter(|pool| *pool != PoolId::DEFAULT) {
            let meanings = [pool.replicas().is_some(), pool.code().is_some(), pool.shard().is_some()];
            assert_eq!(meanings.iter().filter(|is_so| **is_so).count(), usize::from(known.contains(&pool)), "{pool}");
            assert!(pool.code().is_some() || pool.whole().parts().any(|part| part == pool), "{pool}");
        }
    }

    /// These numbers are stored.
    #[test]
    fn pool_numbers_are_permanent() {
        let numbered: Vec<(u32, u16)> = PoolId::directory_pools().map(|(number, pool)| (number, pool.0)).collect();
        assert_eq!(numbered.len(), 33);
        assert_eq!(numbered[7..12], [(8, 0x108), (9, 0x110), (10, 0x114), (11, 0x120), (17, 0x141)]);
        assert_eq!((numbered[0], numbered[32]), ((1, 0x101), (43, 0x1a0)));
        assert_eq!(PoolId(0x196).shard(), Some((Code::ALL[1], 1)));
        assert_eq!((PoolId(0x196).label(), PoolId(0x196).whole()), (Some(DiskLabel::Ssd), PoolId(0x194)));
    }
}
