//! What the leader must remember in order to decide whether and how a session is resumed.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::{SessionEpoch, SessionId};

/// The state that orders the resumption of a session against its expiry and its eviction.
#[derive(Default)]
pub(crate) struct Transitions {
    /// The session epoch to which the leader's in-memory state of a session belongs. A session that was opened in this
    /// term and has not been resumed has no entry.
    pub(crate) epochs: BTreeMap<SessionId, SessionEpoch>,
    /// The sessions that are being evicted, and must not be resumed.
    pub(crate) evicted: BTreeSet<SessionId>,
}
