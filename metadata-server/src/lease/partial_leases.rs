//! The rules for mutations that change only a part of an inode. They recall shared leases with a scope, or with the
//! option `same_data` if they cannot change a file's data. A client may then keep the rest, and the table keeps that
//! client as a holder.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::RecallScope;

use super::pending_mutation::{Kind, MutationId};
use super::recall::Recall;
use super::table::LeaseTable;

/// A session with this many outstanding recalls of an inode is asked for everything, which serves all further mutations.
pub(super) const MOST_NARROW_RECALLS: u16 = 16;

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
        if let RecallScope::Entries(names) = &scope {
            self.find_rivals(id, inode, names);
        }
        if let Some(change) = self.pending.get_mut(&id) {
            change.scopes.insert(inode, scope);
        }
    }

    /// Marks the mutations of different sessions that change the same entry at the same time. A sender caches the entry
    /// as its own mutation has left it, but the one that finishes last need not have been applied last.
    fn find_rivals(&mut self, id: MutationId, directory: InodeId, names: &[Name]) {
        let sender = self.pending.get(&id).map(|change| change.sender);
        let Some(sender) = sender.filter(|_| self.shares_fence(id, directory)) else { return };
        let mut has_rival = false;
        for other in self.pending.values_mut().filter(|other| other.sender != sender) {
            if let Some(RecallScope::Entries(others)) = other.scopes.get(&directory)
                && others.iter().any(|name| names.contains(name))
            {
                other.rivaled.insert(directory);
                has_rival = true;
            }
        }
        if let Some(change) = self.pending.get_mut(&id).filter(|_| has_rival) {
            change.rivaled.insert(directory);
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
        let holding = self.holders.of(session, inode);
        holding.recalls < MOST_NARROW_RECALLS && (holding.leased || recalls.any(|(_, recall)| recall.leaves_part()))
    }

    /// Records what a client keeps when it acknowledges a recall with `open`.
    pub(super) fn keep_part(&mut self, session: SessionId, inode: InodeId, recall: &Recall) {
        if recall.leaves_part() {
            let keeps_entries = matches!(recall.scope, RecallScope::Entries(_));
            self.holders.change(session, inode, |holding| {
                (holding.leased, holding.keeps_entries) = (true, keeps_entries);
                // Only a file can be open.
                holding.open &= !keeps_entries;
            });
        }
        if let RecallScope::DataFrom(offset) = recall.scope {
            self.holders.limit_to_prefix(session, inode, offset);
        }
    }

    /// Returns whether the session has kept only the start of a file, and a mutation with this scope cannot change that.
    pub(super) fn is_beyond_prefix(&self, session: SessionId, inode: InodeId, scope: &RecallScope) -> bool {
        self.holders.prefix(session, inode).is_some_and(|end| RecallScope::DataFrom(end).includes(scope))
    }

    /// Returns whether a session other than `session` has found the entries of a directory worth keeping when they last
    /// changed.
    pub fn are_entries_kept_elsewhere(&self, session: SessionId, directory: InodeId) -> bool {
        self.holders.on(directory).any(|(holder, on)| holder != session && on.keeps_entries)
    }
}
