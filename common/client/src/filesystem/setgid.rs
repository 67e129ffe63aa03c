//! Clears the setgid bit of a file that its group cannot execute. Linux clears that bit when a user outside the group
//! changes the file's data or owner. The metadata server does not know a user's groups, and clears the bit only on
//! executable files ([`cairn_proto::mode::after_write`]). The client handles the other case with a separate change of
//! mode.

use std::sync::Arc;

use crate::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::mode::{SETGID, after_write};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, Mutation, NodeKind};

use super::acls::CallerGroups;
use super::{Caller, Filesystem};

/// Returns whether the bit must be cleared unless the caller's supplementary groups or capabilities preserve it.
fn is_at_stake(caller: Caller, file: &Attributes) -> bool {
    file.kind != NodeKind::Directory && after_write(file.mode) & SETGID != 0 && file.gid != caller.gid
}

impl Filesystem {
    /// Returns whether a change to an open file may clear the bit, according to the last known attributes. Those are
    /// current under the exclusive lease, and just after a change that went to the server.
    pub fn may_lose_setgid(&self, caller: Caller, inode: InodeId) -> bool {
        if caller.keeps_suid_sgid {
            return false;
        }
        let Some(file) = self.files.get(inode) else { return false };
        let inner = file.lock();
        inner.known.is_some_and(|known| is_at_stake(caller, &inner.shown(known)))
    }

    /// Calls [`Self::clear_setgid`] if necessary, for an open file whose data the caller has just changed. This usually
    /// needs no query.
    pub async fn clear_setgid_after_change(
        self: &Arc<Self>,
        caller: Caller,
        inode: InodeId,
        groups: impl Future<Output = CallerGroups> + Send,
    ) -> Result<(), ClientError> {
        if self.may_lose_setgid(caller, inode) {
            Box::pin(self.clear_setgid(caller, inode, groups)).await
        } else {
            Ok(())
        }
    }

    /// Clears the bit unless the caller may keep it. `groups` is awaited only if the decision depends on it.
    pub async fn clear_setgid(
        self: &Arc<Self>,
        caller: Caller,
        inode: InodeId,
        groups: impl Future<Output = CallerGroups> + Send,
    ) -> Result<(), ClientError> {
        if caller.keeps_suid_sgid {
            return Ok(());
        }
        let file = self.attributes(caller.request, inode).await?;
        if !is_at_stake(caller, &file) {
            return Ok(());
        }
        let groups = groups.await;
        if groups.keeps_setgid || groups.supplementary.contains(&file.gid) {
            return Ok(());
        }
        let changes = AttributeChanges { mode: Some(after_write(file.mode) & !SETGID), ..AttributeChanges::default() };
        match self.change_attributes(caller.request, inode, Mutation::SetAttributes { inode, changes }).await {
            // The client's grant may allow it to write a file but not to change its mode. The bit gives no rights, so the
            // operation continues. An inode that is gone has no bit to clear.
            Ok(_) | Err(ClientError::Refused { .. } | ClientError::Fs(FsError::Stale)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
