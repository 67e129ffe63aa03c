//! The rules for mutations that change only a part of an inode. They recall shared leases with a scope, or with the
//! option `same_data` if they cannot change a file's data. A client may then keep the rest, and the table keeps that
//! client as a holder.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::RecallScope;

use super::pending_mutation::{Kind, MutationId};
use super::table::LeaseTable;

impl LeaseTable {
    /// Records that a mutation changes no file's data. Must be called before [`Self::need`]. Such a mutation may acquire
    /// an exclusive lease only if [`Self::is_cached_elsewhere`] is false once the mutation is ready.
    pub fn keep_data(&mut self, id: MutationId) {
        if let Some(change) = self.pending.get_mut(&id) {
            change.keeps_data = true;
        }
    }

    /// Records what a mutation can change in an inode, besides its attributes. Must be called before [`Self::need`].
    pub fn narrow(&mut self, id: MutationId, inode: InodeId, scope: RecallScope) {
        if let Some(change) = self.pending.get_mut(&id) {
            change.scopes.insert(inode, scope);
        }
    }

    /// Returns whether a session other than `session` may still use pages of the file. That includes a session whose
    /// page lease another mutation is recalling.
    pub fn is_cached_elsewhere(&self, session: SessionId, inode: InodeId) -> bool {
        let is_recalled = |holder| self.has_recall(holder, inode, Kind::Shared);
        self.holders.on(inode).any(|(holder, on)| holder != session && (on.leased || is_recalled(holder)))
    }

    /// Returns whether the session has a lease, or an outstanding recall that leaves it a part of one. A session that
    /// merely has the file open must not get one, because the commits of an exclusive holder would wait for its recall.
    pub(super) fn may_keep_part(&self, session: SessionId, inode: InodeId) -> bool {
        let mut recalls = self.recalls_of(session, inode);
        self.holders.of(session, inode).leased || recalls.any(|(ticket, recall)| recall.leaves_part(ticket))
    }
}
