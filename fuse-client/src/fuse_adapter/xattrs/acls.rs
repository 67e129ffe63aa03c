//! Handles the requests that set or remove an access control list.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::grant_rules::Need;
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::AclKind;
use fuser::ReplyEmpty;

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::overlayfs::overlays;
use crate::fuse_adapter::replies::{refusal_of, reply_empty};

impl FuseAdapter {
    /// `kill_sgid` is the kernel's decision whether a new access ACL clears the setgid bit.
    pub(crate) fn set_acl(
        &self,
        mut call: Call,
        inode: InodeId,
        (kind, acl): (AclKind, Option<Bytes>),
        kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let (caller, changing) = (self.identify(&mut call), Arc::new(self.kernel.begin_change(inode)));
        let (kernel, has_upper_layers) = (self.kernel.clone(), self.upper_layers.exist());
        let may_change_mode = kind == AclKind::Access && acl.is_some();
        let clear_sgid = may_change_mode && kill_sgid;
        let work = async move |filesystem: Core| {
            let _changing = changing;
            let change = Box::pin(filesystem.updates.set_acl(caller, inode, kind, acl, clear_sgid));
            let change = async { change.await.map_err(refusal_of(Need::Own)) };
            if !may_change_mode {
                return change.await;
            }
            overlays::change_acl((&filesystem, &kernel, has_upper_layers), (caller.request, inode), change).await
        };
        self.perform(call, work, |result| reply_empty(reply, result));
    }
}
