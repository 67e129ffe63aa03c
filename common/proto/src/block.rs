//! Block IDs. A block is identified by its pool and by the BLAKE3 hash of its bytes. The hash covers the plain bytes,
//! however they are stored. Identical data in one pool therefore has the same ID.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{PartitionId, PoolId};

/// BLAKE3 hash (32 bytes) of a block's bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlockHash(pub [u8; 32]);

impl BlockHash {
    /// Hashes the bytes of a block.
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }

    /// Divides the hash space into `parts` equal ranges. Returns the index of the range that contains this hash. The
    /// leading bits of the hash determine the index. `parts` must be a power of two.
    pub fn part(&self, parts: u32) -> u32 {
        debug_assert!(parts.is_power_of_two());
        let lead = u32::from_be_bytes([self.0[0], self.0[1], self.0[2], self.0[3]]);
        lead.checked_shr(32 - parts.trailing_zeros()).unwrap_or(0)
    }
}

impl fmt::Debug for BlockHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.0 {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

/// The ID of a block, which consists of its pool and its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlockId {
    /// The pool that the block belongs to.
    pub pool: PoolId,
    /// Hash of the plain bytes.
    pub hash: BlockHash,
}

impl BlockId {
    /// Returns the block of a shard's name, and any other block itself. Extents reference only such blocks.
    #[must_use]
    pub fn whole(self) -> Self {
        Self { pool: self.pool.whole(), ..self }
    }

    /// Returns the names under which disks store the block: those of its shards if it is coded, or else its own.
    pub fn parts(self) -> impl Iterator<Item = Self> + Clone {
        self.pool.parts().map(move |pool| Self { pool, ..self })
    }

    /// Returns the partition that the block belongs to. `partitions` is the number of partitions of the default pool.
    pub fn partition(&self, partitions: u32) -> PartitionId {
        let of_pool = self.pool.partitions(partitions);
        PartitionId(of_pool.start + self.hash.part(of_pool.end - of_pool.start))
    }
}

impl fmt::Display for BlockId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{:?}", self.pool, self.hash)
    }
}
