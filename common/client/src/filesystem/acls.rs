//! Sets and removes access control lists (ACLs). They are read as extended attributes, and the kernel enforces them.

use std::sync::Arc;

use crate::cluster::ClientError;
use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::mode::SETGID;
use cairn_proto::posix_acl::{AclKind, PosixAcl};
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation};

use super::{Caller, Filesystem};

/// The credentials that decide, together with the group in the request, whether a caller may keep a file's setgid bit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallerGroups {
    /// The caller's supplementary groups.
    pub supplementary: Vec<u32>,
    /// Whether the caller has CAP_FSETID, which preserves the setgid bit regardless of groups.
    pub keeps_setgid: bool,
}

impl Filesystem {
    /// Sets or removes an ACL. Like chmod(2), setting an access ACL clears the setgid bit if the caller is not in the
    /// inode's group (`in_group_or_capable` in Linux). `groups` is awaited only if the result depends on it.
    pub async fn set_acl(
        self: &Arc<Self>,
        caller: Caller,
        inode: InodeId,
        kind: AclKind,
        acl: Option<Bytes>,
        groups: impl Future<Output = CallerGroups> + Send,
    ) -> Result<(), ClientError> {
        let may_clear = kind == AclKind::Access && acl.is_some();
        let clear_sgid = may_clear && {
            let now = self.attributes(caller.request, inode).await?;
            now.mode & SETGID != 0 && now.gid != caller.gid && {
                let groups = groups.await;
                !groups.keeps_setgid && !groups.supplementary.contains(&now.gid)
            }
        };
        let has_none = self.try_attributes(inode).is_some_and(|known| match kind {
            AclKind::Access => !known.xattrs.access_acl,
            AclKind::Default => !known.xattrs.default_acl,
        });
        if acl.is_none() && has_none {
            return Ok(());
        }
        // `cp -p` sets such a minimal ACL on every file, so it is handled as a change of mode.
        if kind == AclKind::Access
            && has_none
            && let Some(mode) = acl.as_ref().and_then(|acl| self.mode_by(inode, acl, clear_sgid))
        {
            self.set_attributes(caller, inode, AttributeChanges { mode: Some(mode), ..Default::default() }).await?;
            // The reply to setxattr(2) has no attributes, and the kernel would cache an older reply that arrives late.
            self.kernel().invalidate_attributes(inode).await;
            return Ok(());
        }
        let mutation = Mutation::SetAcl { inode, kind, acl, clear_sgid };
        self.change_attributes(caller.request, inode, mutation).await.map(|_| ())
    }

    /// Returns the mode that results from an access ACL, if the ACL is equivalent to plain permission bits.
    fn mode_by(&self, inode: InodeId, acl: &[u8], clear_sgid: bool) -> Option<u32> {
        let list = PosixAcl::from_xattr(acl).ok().flatten().filter(PosixAcl::is_minimal)?;
        let taken = if clear_sgid { SETGID } else { 0 };
        Some(self.try_attributes(inode)?.mode & !(0o777 | taken) | list.permission_bits())
    }
}
