//! Records which sessions hold leases on which inodes, indexed by inode and by session.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::{InodeId, SessionId};

/// The lease state of one session for one inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Holding {
    /// The session has a shared lease, or a part of one.
    pub(super) leased: bool,
    /// The session has kept the other entries of the directory at its last recall. This ends with the lease.
    pub(super) keeps_entries: bool,
    /// The session has no shared lease, but an application on its client has, or may have, the file open.
    pub(super) open: bool,
    /// The number of recalls that the session has not acknowledged.
    pub(super) recalls: u16,
}

/// The two indexes, which always contain the same pairs of session and inode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Holders {
    by_inode: BTreeMap<(InodeId, SessionId), Holding>,
    by_session: BTreeMap<SessionId, BTreeSet<InodeId>>,
    /// For a session that has kept only the start of a file, the offset at which that ends at the latest. Any change of
    /// the holding removes the entry, so that the session then counts as caching everything.
    prefixes: BTreeMap<(SessionId, InodeId), u64>,
}

const FIRST: SessionId = SessionId(0);
const LAST: SessionId = SessionId(u64::MAX);

impl Holders {
    pub(super) fn of(&self, session: SessionId, inode: InodeId) -> Holding {
        self.by_inode.get(&(inode, session)).copied().unwrap_or_default()
    }

    /// Returns all sessions that have lease state for the inode.
    pub(super) fn on(&self, inode: InodeId) -> impl Iterator<Item = (SessionId, Holding)> + '_ {
        self.by_inode.range((inode, FIRST)..=(inode, LAST)).map(|((_, session), holding)| (*session, *holding))
    }

    /// Returns all inodes for which the session has lease state.
    pub(super) fn by(&self, session: SessionId) -> impl Iterator<Item = (InodeId, Holding)> + '_ {
        let inodes = self.by_session.get(&session).into_iter().flatten();
        inodes.map(move |inode| (*inode, self.of(session, *inode)))
    }

    /// Returns the number of inodes for which the session has lease state.
    pub(super) fn count(&self, session: SessionId) -> usize {
        self.by_session.get(&session).map_or(0, BTreeSet::len)
    }

    /// Returns the number of pairs of session and inode.
    pub(super) fn total(&self) -> usize {
        self.by_inode.len()
    }

    /// Returns the offset from which the session certainly caches nothing of a file, if there is one.
    pub(super) fn prefix(&self, session: SessionId, inode: InodeId) -> Option<u64> {
        self.prefixes.get(&(session, inode)).copied()
    }

    /// Records that a session's lease covers only the data below `end`.
    pub(super) fn limit_to_prefix(&mut self, session: SessionId, inode: InodeId, end: u64) {
        self.prefixes.insert((session, inode), end);
    }

    pub(super) fn change(&mut self, session: SessionId, inode: InodeId, change: impl FnOnce(&mut Holding)) {
        self.prefixes.remove(&(session, inode));
        let mut holding = self.of(session, inode);
        change(&mut holding);
        holding.keeps_entries &= holding.leased;
        if holding == Holding::default() {
            self.by_inode.remove(&(inode, session));
            if let Some(inodes) = self.by_session.get_mut(&session) {
                inodes.remove(&inode);
                if inodes.is_empty() {
                    self.by_session.remove(&session);
                }
            }
        } else if self.by_inode.insert((inode, session), holding).is_none() {
            self.by_session.entry(session).or_default().insert(inode);
        }
    }

    /// Removes the leases and open-file records of the session. Its unacknowledged recalls remain.
    pub(super) fn drop_leases(&mut self, session: SessionId) {
        for inode in self.by_session.remove(&session).unwrap_or_default() {
            self.prefixes.remove(&(session, inode));
            let key = (inode, session);
            match self.by_inode.get_mut(&key) {
                Some(holding) if holding.recalls > 0 => {
                    *holding = Holding { recalls: holding.recalls, ..Holding::default() };
                    self.by_session.entry(session).or_default().insert(inode);
                }
                _ => drop(self.by_inode.remove(&key)),
            }
        }
    }

    /// Removes all state of the session.
    pub(super) fn remove(&mut self, session: SessionId) {
        for inode in self.by_session.remove(&session).unwrap_or_default() {
            self.by_inode.remove(&(inode, session));
            self.prefixes.remove(&(session, inode));
        }
    }
}
