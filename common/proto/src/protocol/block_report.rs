//! Reports on blocks for administrators: the space that blocks occupy, and which blocks a disk holds or lacks. They are
//! part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::ids::{DiskId, InodeId};

/// The maximum number of missing or damaged replicas (`Finding`) in a page, and of inodes in one `Paths` request.
pub const MAX_FINDINGS: usize = 256;
/// The maximum number of files listed with a finding.
pub const MAX_FILES_OF_FINDING: usize = 8;

/// The total space that blocks occupy on all disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceReport {
    /// The size of the live blocks on the disks, in bytes.
    pub live_bytes: u64,
    /// The space of deleted blocks that has not been reclaimed yet, in bytes.
    pub dead_bytes: u64,
    /// The recent rate at which space is reclaimed, in bytes per second.
    pub returned_bytes_per_second: u64,
}

/// The result of comparing a range of a disk's blocks with the blocks that files reference.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedPage {
    /// The position at which the next page begins, or None if this is the disk's last page.
    pub next: Option<BlockId>,
    /// The number of blocks compared.
    pub blocks: u64,
    /// The number of referenced blocks that the disk should store but does not have.
    pub missing: u64,
    /// The number of referenced blocks that belong on this disk and have a damaged replica there.
    pub damaged: u64,
    /// The number of blocks that no file references.
    pub unreferenced: u64,
    /// The size of the unreferenced blocks, in bytes.
    pub unreferenced_bytes: u64,
    /// The number of blocks that now belong to other disks.
    pub moved: u64,
    /// The size of the moved blocks, in bytes.
    pub moved_bytes: u64,
    /// Up to [`MAX_FINDINGS`] of the missing and damaged replicas.
    pub findings: Vec<Finding>,
}

/// A missing or damaged replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The block.
    pub block: BlockId,
    /// The disk that should hold the replica.
    pub disk: DiskId,
    /// True if the replica is damaged, false if it is missing.
    pub is_damaged: bool,
    /// Up to [`MAX_FILES_OF_FINDING`] files that reference the block.
    pub files: Vec<InodeId>,
}
