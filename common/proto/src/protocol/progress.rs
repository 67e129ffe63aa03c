//! How long the oldest entry of each metadata server has waited. Heartbeats need no disk, so only these times show
//! whether a server that responds also works. These types are part of the `Admin` service.

use serde::{Deserialize, Serialize};

use crate::ids::MetadataNodeId;

/// A metadata server has stalled if an entry has waited for this many milliseconds.
pub const STALLED_MS: u64 = 4000;

/// What a metadata server reports about itself. All times are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The server's data directory.
    pub directory: String,
    /// How long the oldest write to the Raft log has waited to be synced.
    pub sync_wait_ms: u64,
    /// How long the oldest committed entry has waited to be applied.
    pub apply_wait_ms: u64,
    /// The longest of these waits in the last half minute, unless the server has recovered since.
    pub recent_wait_ms: u64,
}

impl Progress {
    /// Returns the longer of the two present waits.
    pub fn wait_ms(&self) -> u64 {
        self.sync_wait_ms.max(self.apply_wait_ms)
    }
}

/// What one metadata server knows about the progress of a member of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProgress {
    /// The member.
    pub node: MetadataNodeId,
    /// The member's own report, or `None` if it has not responded.
    pub own: Option<Progress>,
    /// For how many milliseconds the leader has waited for the member to acknowledge an entry. Only the leader knows
    /// this, and only about the other members that respond to its heartbeats.
    pub acknowledgment_wait_ms: Option<u64>,
}

impl MemberProgress {
    /// Returns the longest present wait, or `None` if nothing is known.
    pub fn wait_ms(&self) -> Option<u64> {
        self.own.as_ref().map(Progress::wait_ms).max(self.acknowledgment_wait_ms)
    }
}
