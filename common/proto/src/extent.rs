//! Extents, which map ranges of a file to their content. A range that no extent covers is a hole and reads as zeros.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::block::{BlockHash, BlockId};
use crate::codec;
use crate::ids::{DataVersion, DiskId, TableEpoch};

/// A contiguous range of a file.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Extent {
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// Length, in bytes; at least 1.
    pub length: u64,
    /// The location of the extent's data.
    pub content: ExtentContent,
}

impl Extent {
    /// Returns the offset just past the end of the extent.
    pub fn end(&self) -> u64 {
        self.offset + self.length
    }

    /// Returns the part of this extent that lies within `[from, to)`, if any.
    pub fn slice(&self, from: u64, to: u64) -> Option<Self> {
        let (start, end) = (self.offset.max(from), self.end().min(to));
        if start >= end {
            return None;
        }
        let skipped = start - self.offset;
        let content = match &self.content {
            ExtentContent::Inline(bytes) => {
                ExtentContent::Inline(bytes.slice(skipped as usize..(skipped + end - start) as usize))
            }
            ExtentContent::Block(reference) => ExtentContent::Block(BlockReference {
                block_offset: reference.block_offset + skipped as u32,
                ..*reference
            }),
            ExtentContent::Unwritten => ExtentContent::Unwritten,
        };
        Some(Self { offset: start, length: end - start, content })
    }
}

/// The location of an extent's data.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ExtentContent {
    /// The data is stored in the metadata, and has at most [`crate::limits::INLINE_MAX_BYTES`] bytes.
    Inline(Bytes),
    /// A range of a block: `[block_offset, block_offset + extent length)`.
    Block(BlockReference),
    /// The range was allocated with fallocate and reads as zeros.
    Unwritten,
}

/// A position in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BlockReference {
    /// The block.
    pub block: BlockId,
    /// Where the extent begins in the block, in bytes.
    pub block_offset: u32,
    /// Length of the whole block, in bytes.
    pub block_length: u32,
}

/// An extent that a client commits. It also lists the owners of the extent's block that do not have the block yet. The
/// cluster uses this list to repair the missing replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewExtent {
    /// The extent. For an append, its offset is relative to the end of the file.
    pub extent: Extent,
    /// The disks that own the block's partition but did not confirm that the block is durable. The disks that did
    /// confirm form a write quorum.
    pub missed: Vec<DiskId>,
    /// The epoch of the partition table that the client used when it stored the block on a write quorum. It applies
    /// only to an extent that references a block. The commit is rejected with `FsError::PutAgain` if the block's
    /// partition has gained owners since that epoch.
    pub table: TableEpoch,
}

/// The contents that a commit expects in the ranges that it writes. One matching field is enough: the data version
/// stays when blocks move, and the extents stay when other ranges change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// The data version of the file.
    pub data_version: DataVersion,
    /// The [digest](Self::digest) of the file's extents, each cut to the ranges of the new extents.
    pub extents: BlockHash,
}

impl Replaced {
    /// Hashes extents, which are in ascending order.
    pub fn digest(extents: &[Extent]) -> BlockHash {
        BlockHash::of(&codec::encode(&extents).expect("extents can be encoded"))
    }
}
