//! Handles the requests that set or remove an access control list.

use bytes::Bytes;
use cairn_client::calls::on_behalf_of::on_behalf_of;
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::AclKind;
use fuser::{ReplyEmpty, Request};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::callers::caller_groups::groups_of;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::overlayfs::overlays;
use crate::fuse_adapter::replies::reply_empty;

impl FuseAdapter {
    pub(crate) fn set_acl(&self, req: &Request, inode: InodeId, kind: AclKind, acl: Option<Bytes>, reply: ReplyEmpty) {
        let operation = if acl.is_some() { "setxattr" } else { "removexattr" };
        let (serving, caller, task) = (self.serving.clone(), self.identify(req), CallerTask::of(req.pid()));
        let (kernel, has_upper_layers) = (self.kernel.clone(), self.upper_layers.exist());
        let may_change_mode = kind == AclKind::Access && acl.is_some();
        let work = on_behalf_of(caller.uid, async move {
            let filesystem = serving.ready().await?;
            let change = Box::pin(filesystem.set_acl(caller, inode, kind, acl, groups_of(task)));
            if !may_change_mode {
                return change.await;
            }
            overlays::change_acl((&filesystem, &kernel, has_upper_layers), (caller.request, inode), change).await
        });
        let work = self.kernel.begin_change(inode).during(work);
        self.run(operation, caller.request, work, |result| reply_empty(reply, result));
    }
}
