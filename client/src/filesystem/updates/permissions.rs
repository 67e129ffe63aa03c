//! Changes access control lists (ACLs) and the setgid bit. Both kinds of change depend on the caller's groups. ACLs are
//! read as extended attributes, and the kernel enforces them.
//!
//! Linux clears the setgid bit when a user outside the file's group changes the file's data or owner. The metadata
//! server does not know a user's groups, and clears the bit only on executable files
//! ([`cairn_proto::mode::after_write`]). For other files, the client clears the bit with `Mutation::ChangeMode`.

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::mode::{SETGID, SETUID, after_write};
use cairn_proto::posix_acl::{AclKind, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, Mutation, NodeKind};
use cairn_proto::typed;
use cairn_runtime::boxed;

use super::Updates;
use crate::calls::outcomes;
use crate::cluster::ClientError;
use crate::filesystem::{Caller, CallerGroups};
use crate::open_files::OpenOptions;

/// The bit of a directory's mode with which Linux protects the files of other users.
const STICKY: u32 = 0o1000;

impl Updates {
    /// Refuses an open for writes that the file's flags forbid. The cluster does not see every open, and does not know
    /// about O_APPEND, so it would refuse only the writes.
    pub async fn check_flags(&self, caller: Caller, inode: InodeId, options: OpenOptions) -> Result<(), ClientError> {
        let is_forbidden = options.write && self.lookups.flags(caller.request, inode).await?.forbid(options.append);
        if is_forbidden { Err(FsError::NotPermitted.into()) } else { Ok(()) }
    }

    /// Makes the permission check that Linux omits after a create request. Returns false if in doubt.
    pub(crate) async fn may_open_found(
        &self,
        caller: Caller,
        groups: &CallerGroups,
        parent: InodeId,
        file: &Attributes,
        options: OpenOptions,
    ) -> Result<bool, ClientError> {
        let wanted = 4 * u32::from(!options.write_only) + 2 * u32::from(options.write || options.truncate);
        if !groups.permit(caller, file, wanted) || (options.truncate && file.mode & (SETUID | SETGID) != 0) {
            return Ok(false);
        }
        // Linux still checks `fs.protected_regular`, but a truncation would precede that check.
        let is_harmless = !options.truncate || file.uid == caller.uid;
        Ok(is_harmless || self.lookups.attributes(caller.request, parent).await?.mode & STICKY == 0)
    }

    /// Refuses a request that only clears the setuid and setgid bits, unless the owner or a writer can have caused it.
    /// Linux checks no permission if it stems from a `chown` that changes no ID.
    #[boxed]
    pub async fn check_clearing(&self, caller: Caller, inode: InodeId) -> Result<(), ClientError> {
        if caller.uid == 0 || self.shared.files.get(inode).is_some_and(|file| file.lock().pages.has_writer()) {
            return Ok(());
        }
        let file = self.lookups.attributes(caller.request, inode).await?;
        let has_bits = file.kind != NodeKind::Directory && file.mode & (SETUID | SETGID) != 0;
        let keeps_all = after_write(file.mode) == file.mode && file.gid == caller.gid;
        if has_bits && !keeps_all && file.uid != caller.uid { Err(FsError::NotPermitted.into()) } else { Ok(()) }
    }

    /// Returns whether a new access ACL clears the setgid bit, because the caller is not in the inode's group
    /// (`in_group_or_capable` in Linux). `groups` is awaited only if the result depends on it.
    pub async fn acl_clears_setgid(
        &self,
        caller: Caller,
        inode: InodeId,
        groups: impl Future<Output = CallerGroups> + Send,
    ) -> Result<bool, ClientError> {
        let now = self.lookups.attributes(caller.request, inode).await?;
        // The client does not know how a mount maps the caller's groups. On a directory, the bit gives no rights.
        let is_exempt = self.shared.settings.idmap && now.kind == NodeKind::Directory;
        Ok(now.mode & SETGID != 0 && !is_exempt && now.gid != caller.gid && !groups.await.keep_setgid(&now))
    }

    /// Sets and clears bits of a mode, without undoing a concurrent change of the others.
    #[boxed]
    pub async fn change_mode(
        &self,
        caller: Caller,
        inode: InodeId,
        set: u32,
        clear: u32,
    ) -> Result<Attributes, ClientError> {
        self.change_attributes(caller.request, inode, typed!(Mutation::ChangeMode { inode, set, clear })).await
    }

    /// Sets or removes an ACL. With `clear_sgid`, setting an access ACL also clears the setgid bit.
    pub async fn set_acl(
        &self,
        caller: Caller,
        inode: InodeId,
        kind: AclKind,
        acl: Option<Bytes>,
        clear_sgid: bool,
    ) -> Result<(), ClientError> {
        let has_none = self.cache.try_attributes(inode).is_some_and(|known| match kind {
            AclKind::Access => !known.xattrs.access_acl,
            AclKind::Default => !known.xattrs.default_acl,
        });
        if (acl.is_none() && has_none) || outcomes::has_applied() {
            return Ok(());
        }
        // An ACL that is equivalent to plain permission bits is handled as a change of mode. This case is common,
        // because `cp -p` sets such an ACL on every file.
        if kind == AclKind::Access
            && has_none
            && let Some(mode) = acl.as_ref().and_then(|acl| self.mode_by(inode, acl, clear_sgid))
        {
            self.set_attributes(caller, inode, AttributeChanges { mode: Some(mode), ..Default::default() }).await?;
            // The reply to setxattr(2) does not contain the new attributes. Without this invalidation, the kernel could
            // cache the old attributes from a reply that is still in flight.
            self.shared.kernel().invalidate_attributes(inode).await;
            return Ok(());
        }
        let mutation = typed!(Mutation::SetAcl { inode, kind, acl, clear_sgid });
        let result = self.change_attributes(caller.request, inode, mutation).await;
        result.map(drop).map_err(|error| self.cache.unless_removed_directory(inode, error))
    }

    /// Returns the mode that results from an access ACL, if the ACL is equivalent to plain permission bits. A
    /// file with a setuid or setgid bit gets none, because that mode could restore a bit that another client has cleared.
    fn mode_by(&self, inode: InodeId, acl: &[u8], clear_sgid: bool) -> Option<u32> {
        let list = PosixAcl::from_xattr(acl).ok().flatten().filter(PosixAcl::is_minimal)?;
        let known = self.cache.try_attributes(inode)?;
        let kept = known.mode & !(0o777 | if clear_sgid { SETGID } else { 0 });
        (known.kind == NodeKind::Directory || kept & (SETUID | SETGID) == 0).then(|| kept | list.permission_bits())
    }

    /// Returns whether a change to an open file may clear the setgid bit, according to the last known attributes. The
    /// last known attributes are current in two cases: the client holds the exclusive lease, or the client has just
    /// sent a change to the server.
    pub fn may_lose_setgid(&self, caller: Caller, inode: InodeId) -> bool {
        if caller.keeps_suid_sgid {
            return false;
        }
        let Some(file) = self.shared.files.get(inode) else { return false };
        let inner = file.lock();
        inner.known.newest().is_some_and(|known| is_at_stake(caller, &inner.shown(known)))
    }

    /// Calls [`Self::clear_setgid`] if necessary, for an open file whose data the caller has just changed. This usually
    /// needs no query.
    pub async fn clear_setgid_after_change(
        &self,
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

    /// Clears the setgid bit unless the caller may keep it. `groups` is awaited only if the decision depends on the
    /// caller's groups.
    pub async fn clear_setgid(
        &self,
        caller: Caller,
        inode: InodeId,
        groups: impl Future<Output = CallerGroups> + Send,
    ) -> Result<(), ClientError> {
        if caller.keeps_suid_sgid {
            return Ok(());
        }
        let file = self.lookups.attributes(caller.request, inode).await?;
        if !is_at_stake(caller, &file) || groups.await.keep_setgid(&file) {
            return Ok(());
        }
        match self.change_mode(caller, inode, 0, SETUID | SETGID).await {
            // `Stale` means that the inode has been deleted, so there is no bit to clear.
            Ok(_) | Err(ClientError::Fs(FsError::Stale)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Returns whether the caller's change may have to clear the file's setgid bit. This check ignores the caller's
/// supplementary groups and capabilities, which can still preserve the bit.
fn is_at_stake(caller: Caller, file: &Attributes) -> bool {
    file.kind != NodeKind::Directory && after_write(file.mode) & SETGID != 0 && file.gid != caller.gid
}
