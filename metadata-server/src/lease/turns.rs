//! The rules for streaming writers, which take turns with the exclusive lease on a file. A mutation that waits for its
//! turn differs from other mutations in four ways:
//!
//! - The holder of the exclusive lease may finish its turn before it handles the recall.
//! - The mutation may acquire the exclusive lease despite the fences of the holder and of other waiting writers.
//! - Its conflicts with other waiting writers do not keep the inode contended.
//! - Its sender receives no shared lease, which the next writer would only have to recall.

use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};

use super::pending_mutation::{MutationId, PendingMutation};
use super::table::LeaseTable;

impl LeaseTable {
    /// Records that the sender of a mutation is willing to wait for its turn. Must be called before [`Self::need`].
    pub fn wait_for_turn(&mut self, id: MutationId) {
        if let Some(change) = self.pending.get_mut(&id) {
            change.in_turn = true;
        }
    }

    /// Returns whether a mutation waits for its turn and may acquire the exclusive lease, which `holder` has now.
    ///
    /// The fences of other sessions only decide who goes first: if this mutation is applied first, the state machine
    /// rejects their mutations, which then recall the new lease. A fence of the sender always prevents the acquisition,
    /// because the sender may not have suspended its cache entry for that other mutation.
    pub fn may_take_turn(&self, id: MutationId, inode: InodeId, holder: Option<SessionId>, now: Duration) -> bool {
        let Some(sender) = self.pending.get(&id).filter(|change| change.in_turn).map(|change| change.sender) else {
            return false;
        };
        let goes_first =
            |other: &PendingMutation| other.sender == sender || !(other.in_turn || holder == Some(other.sender));
        let mut others = self.pending.iter().filter(|(other, change)| **other != id && change.fenced.contains(&inode));
        !others.any(|(_, other)| goes_first(other))
            && self.holders.of(sender, inode).recalls == 0
            && !self.contention.is_contended(inode, now)
    }
}
