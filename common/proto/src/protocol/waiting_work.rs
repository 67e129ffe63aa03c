//! Reports background work that cannot continue. This is part of the `Admin` service.

use serde::{Deserialize, Serialize};

/// A kind of background work that writes blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WorkKind {
    /// Copying blocks to their owners, for a repair, a drain or another move of partitions.
    Copying,
    /// Converting blocks to the storage class of their directory.
    Conversion,
    /// Merging the pieces of fragmented files.
    Defragmentation,
}

/// Work that waits. A report has at most one item of each kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingWork {
    /// The kind of work.
    pub kind: WorkKind,
    /// Why it waits, as a clause, such as "chunk2 is down".
    pub cause: String,
    /// What lets it continue, as an instruction, such as "delete files or add disks".
    pub remedy: String,
}
