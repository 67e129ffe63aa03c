//! Handles the requests that set or remove an access control list.

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::AclKind;
use fuser::ReplyEmpty;

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::callers::caller_groups::groups_of;
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::overlayfs::overlays;
use crate::fuse_adapter::replies::reply_empty;

impl FuseAdapter {
    pub(crate) fn set_acl(&self, mut call: Call, inode: InodeId, kind: AclKind, acl: Option<Bytes>, reply: ReplyEmpty) {
        let (caller, task, changing) = (self.identify(&mut call), call.task(), self.kernel.begin_change(inode));
        let (kernel, has_upper_layers) = (self.kernel.clone(), self.upper_layers.exist());
        let may_change_mode = kind == AclKind::Access && acl.is_some();
        let work = async move |filesystem: Core| {
            let _changing = changing;
            let change = Box::pin(filesystem.updates.set_acl(caller, inode, kind, acl, groups_of(task)));
            if !may_change_mode {
                return change.await;
            }
            overlays::change_acl((&filesystem, &kernel, has_upper_layers), (caller.request, inode), change).await
        };
        self.perform(call, work, |result| reply_empty(reply, result));
    }
}
