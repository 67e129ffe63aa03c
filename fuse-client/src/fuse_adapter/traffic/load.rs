//! Attributes the kernel's requests to processes and files, for `cairnctl top`.

use cairn_client::cluster::Measured;
use cairn_client::snapshots::is_tagged;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::load::{LoadSource, MAX_PROCESS_NAME, Process};
use fuser::Request;

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::callers::caller_task::CallerTask;

impl FuseAdapter {
    /// Begins to measure a request about an inode.
    pub(crate) fn measure(&self, operation: &str, request: &Request, inode: InodeId) -> Measured {
        // The kernel sends these on its own, and no application waits for them.
        if matches!(operation, "forget" | "release" | "releasedir") {
            return Measured::default();
        }
        let (thread, inode) = (request.pid(), (!is_tagged(inode)).then_some(inode));
        let sender = request.uid().filter(|_| !self.maps_ids);
        // overlayfs sends its requests as the user who has mounted it, so only the process reveals the caller.
        let user = sender.filter(|_| thread == 0 || !self.upper_layers.exist());
        self.serving.measure((thread, user), inode, || identify(thread))
    }
}

fn identify(thread: u32) -> LoadSource {
    let Some(status) = CallerTask::of(thread).status() else { return LoadSource::default() };
    let process = status.process().map(|pid| {
        let name = CallerTask::of(pid).read("comm").unwrap_or_default();
        let mut name = name.strip_suffix('\n').unwrap_or(&name).to_owned();
        name.truncate(name.floor_char_boundary(MAX_PROCESS_NAME));
        Process { pid, name }
    });
    LoadSource { user: status.uid(), process, inode: None }
}
