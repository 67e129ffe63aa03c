//! The terms of a search by path. Symbolic links are not followed and `..` is refused, so a path cannot lead upwards.

use std::path::Path;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;

/// The state in which names are looked up.
#[derive(Clone, Copy, Debug)]
pub enum View {
    /// The present state, through the cache and its leases.
    Cached,
    /// The present state, without taking leases.
    Uncached,
    /// A snapshot.
    Snapshot(SnapshotId),
}

/// What a path leads to.
#[derive(Debug, PartialEq, Eq)]
pub enum Resolved {
    /// A directory.
    Directory(InodeId),
    /// Only the last name is missing, from this directory.
    LastMissing(InodeId, Name),
    /// An earlier name is missing, or a name does not refer to a directory.
    NoDirectory,
    /// This part of the path is not a valid name.
    InvalidName(String),
}

/// Returns the parts of a path, without the empty ones and `.`.
pub fn parts_of(path: &Path) -> Vec<Vec<u8>> {
    let parts = path.as_os_str().as_encoded_bytes().split(|byte| *byte == b'/');
    parts.filter(|part| !matches!(part, [] | [b'.'])).map(<[u8]>::to_vec).collect()
}
