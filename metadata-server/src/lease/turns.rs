//! The rules for writers, which take turns with the exclusive lease on a file. A mutation that waits for its turn
//! differs from other mutations in three ways:
//!
//! - The holder of the exclusive lease may finish its turn before it handles the recall.
//! - The mutation may acquire the exclusive lease even if the holder or other waiting writers have mutation fences on
//!   the file.
//! - Its recall counts toward contention only if the holder stops early.

use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::TURN;

use super::pending_mutation::{Kind, MutationId, PendingMutation};
use super::table::LeaseTable;

impl LeaseTable {
    /// Records that a mutation waits for its turn. Must be called before [`Self::need`].
    pub fn wait_for_turn(&mut self, id: MutationId) {
        if let Some(change) = self.pending.get_mut(&id) {
            change.in_turn = true;
        }
    }

    /// Works like [`Self::wait_for_turn`], but allows the holder a long turn because no other request is waiting.
    pub fn wait_alone_for_turn(&mut self, id: MutationId) {
        if let Some(change) = self.pending.get_mut(&id) {
            (change.in_turn, change.waits_alone) = (true, true);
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
        self.is_next(sender, Some(id), inode, holder) && self.contention.allows_turn(inode, now, &self.rules)
    }

    /// Returns whether a writer may take over the exclusive lease if it does not matter whether the lease pays for its
    /// recall. That is so unless another request goes first, or the sender has yet to acknowledge a recall of the
    /// inode. `id` is the writer's own mutation, if that has begun.
    pub fn is_next(
        &self,
        sender: SessionId,
        id: Option<MutationId>,
        inode: InodeId,
        holder: Option<SessionId>,
    ) -> bool {
        let goes_first =
            |other: &PendingMutation| other.sender == sender || !(other.in_turn || holder == Some(other.sender));
        let needs_inode = |other: &PendingMutation| other.fenced.contains(&inode) || other.places.contains(&inode);
        let mut others = self.pending.iter().filter(|(other, change)| Some(**other) != id && needs_inode(change));
        !others.any(|(_, other)| goes_first(other)) && self.holders.of(sender, inode).recalls == 0
    }

    /// Records that the holder of a file's exclusive lease begins to grant the file's locks.
    pub fn locks_locally(&mut self, holder: SessionId, inode: InodeId, now: Duration) {
        self.contention.set_locker(inode, holder, now, &self.rules);
    }

    /// Returns whether the holder of an exclusive lease has used less than a short turn, or None if the lease has also
    /// had an ordinary recall.
    ///
    /// Passing the lease takes two Raft entries, as do one lock and its unlock. A turn with local locks is therefore
    /// wasted only if several clients wait, which could otherwise lock different ranges at the same time.
    pub(super) fn is_wasted_turn(&mut self, session: SessionId, inode: InodeId, now: Duration) -> Option<bool> {
        let has_locked = self.contention.take_locker(inode) == Some(session);
        let exclusive = self.recalls_of(session, inode).filter(|(_, recall)| recall.kind() == Kind::Exclusive);
        let is_early = exclusive.map(|(_, recall)| {
            let options = recall.options;
            options.after_turn.then_some(!(has_locked && options.sole_waiter) && now < recall.issued + TURN)
        });
        is_early.min().flatten()
    }
}
