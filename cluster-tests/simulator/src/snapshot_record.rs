//! What the administrator and the programs of a run know about its snapshots.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::{InodeId, SnapshotId};

/// Shared by the administrator and all clients.
#[derive(Default)]
pub(crate) struct SnapshotRecord {
    /// Whether the run has snapshots.
    pub(crate) is_enabled: bool,
    /// The number of requests to create a snapshot that have been sent.
    pub(crate) requested: u64,
    /// The acknowledged snapshots of the root directory, by the number of their request, counted from 0.
    pub(crate) of_root: BTreeMap<u64, SnapshotId>,
    /// The snapshots whose deletion has been requested.
    pub(crate) deleted: BTreeSet<SnapshotId>,
    /// A hash of the entries or the bytes of each inode, from the last time that any client read them.
    pub(crate) last_seen: BTreeMap<(SnapshotId, InodeId), blake3::Hash>,
}
