//! Collects the inodes that a command changes or returns while the command is applied. Every existing inode that the
//! command changes must have a mutation fence (a marker that blocks new leases). The fence ensures that no client is
//! still serving that inode from its cache.

use std::collections::BTreeSet;

use cairn_proto::ids::{InodeId, SessionId};

use super::fault::Fault;
use super::read;
use crate::storage::{ReadView, StorageError};

/// The inodes that a command changes or returns.
#[derive(Clone, Debug, Default)]
pub(crate) struct AffectedInodes {
    /// The inodes whose records are written or removed.
    pub(super) changed: BTreeSet<InodeId>,
    /// The inodes that the command creates, which no client can have cached.
    pub(super) created: BTreeSet<InodeId>,
    /// The inodes that have a mutation fence.
    pub(super) fenced: BTreeSet<InodeId>,
    /// The inodes that appear in the result.
    pub(super) returned: BTreeSet<InodeId>,
    /// The files that have lost their last link.
    pub(super) last_names: BTreeSet<InodeId>,
    /// The unlinked files that their last close has deleted. No client can reach them, so they need neither a mutation
    /// fence nor a recall. Otherwise a batch with such a close would wait for the client that has unlinked the file.
    pub(super) closed_orphans: BTreeSet<InodeId>,
}

impl AffectedInodes {
    /// Returns whether the session may take the exclusive lease on the inode. This is the case if the inode is new or
    /// has a mutation fence, because no other session can then hold a lease on the inode.
    pub(crate) fn may_take(&self, inode: InodeId) -> bool {
        self.fenced.contains(&inode) || self.created.contains(&inode)
    }

    /// Rejects the command if it changes an inode that has no mutation fence, or affects an inode on which another
    /// session holds the exclusive lease. A command may remove a file's last link only if `has_openers` is true. That
    /// flag means that the leader has determined which sessions have the file open.
    pub(super) fn check(&self, view: &dyn ReadView, session: SessionId, has_openers: bool) -> Result<(), Fault> {
        let changes = || self.changed.iter().filter(|inode| !self.created.contains(inode)).copied();
        let mut refused: BTreeSet<InodeId> = changes().filter(|inode| !self.fenced.contains(inode)).collect();
        for inode in changes().chain(self.returned.iter().copied()) {
            if is_leased_to_another(view, session, inode)? {
                refused.insert(inode);
            }
        }
        refused.retain(|inode| !self.closed_orphans.contains(inode) || self.last_names.contains(inode));
        refused.extend(self.last_names.iter().filter(|inode| !has_openers && !self.created.contains(inode)));
        if refused.is_empty() { Ok(()) } else { Err(Fault::OutsideFence(refused.into_iter().collect())) }
    }
}

fn is_leased_to_another(view: &dyn ReadView, session: SessionId, inode: InodeId) -> Result<bool, StorageError> {
    Ok(read::exclusive_holder(view, inode)?.is_some_and(|holder| holder != session))
}
