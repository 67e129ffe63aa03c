//! The rules for streaming writers, which take turns with the exclusive lease on a file. A mutation that waits for its
//! turn differs from other mutations in four ways:
//!
//! - The holder of the exclusive lease may finish its turn before it handles the recall.
//! - The mutation may acquire the exclusive lease even if the holder or other waiting writers have mutation fences on
//!   the file.
//! - A conflict with another waiting writer does not extend the time for which the inode counts as contended.
//! - The client that sent the mutation receives no shared lease, because the next writer would have to recall that
//!   lease.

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

    /// Returns whether a mutation that is waiting for its turn may take over the exclusive lease from `holder`. Returns
    /// false for any other mutation.
    ///
    /// Mutation fences of other sessions affect only the order, not correctness. If this mutation is applied first, the
    /// state machine rejects the other sessions' mutations, and those mutations then recall the new lease. However, the
    /// lease is never acquired while another mutation of the same client has a fence on the inode. The client may not
    /// have suspended its cache entry for that other mutation.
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
