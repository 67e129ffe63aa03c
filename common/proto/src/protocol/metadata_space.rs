//! The free space that the metadata servers keep, so that they can always run and delete.

use serde::{Deserialize, Serialize};

/// The floor of a server with an empty state, unless its disk is tiny.
const BASE_BYTES: u64 = 32 << 20;
/// The most that the size of the state adds to the floor. Compactions do not grow beyond a certain size.
const MAX_COMPACTION_BYTES: u64 = 4 << 30;
/// The largest floor.
pub const MAX_FLOOR_BYTES: u64 = BASE_BYTES + MAX_COMPACTION_BYTES;

/// Returns the free bytes that a metadata server needs on a file system of this capacity.
///
/// The floor does not grow with the capacity, because a large disk that is nearly full of other data works well.
pub fn floor(capacity_bytes: u64, state_bytes: u64) -> u64 {
    (capacity_bytes / 8).min(BASE_BYTES) + (state_bytes / 20).min(MAX_COMPACTION_BYTES)
}

/// The floor of a metadata server, which a chunk disk on the same file system leaves free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedFloor {
    /// The size of the file system, by which a chunk server recognizes it. Mistaking another one for it only keeps the
    /// floor free there too.
    pub capacity_bytes: u64,
    /// The floor.
    pub floor_bytes: u64,
}

/// The space of the metadata, as the leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataSpace {
    /// The size of the state on the leader's disk, in bytes. Every metadata server stores about as much.
    pub state_bytes: u64,
    /// The bytes that a majority of the voters has above the floor. The value is 0 while the metadata is full, and
    /// `None` while it is unknown.
    pub available_bytes: Option<u64>,
    /// Whether changes that add data are refused.
    pub is_full: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_follows_the_state_and_shrinks_on_a_tiny_disk() {
        let mib = |(capacity, state): (u64, u64)| floor(capacity << 20, state << 20) >> 20;
        assert_eq!([(160, 0), (160, 100), (256, 0), (10 << 20, 0)].map(mib), [20, 25, 32, 32]);
        assert_eq!([(10 << 20, 20_000), (10 << 20, 9 << 20)].map(mib), [1032, 4128]);
    }
}
