//! Updates access times on reads, following the relatime rule. A new access time is visible on this client immediately,
//! and is sent to the cluster shortly afterwards in a batch. The client does not see reads that the kernel serves from
//! its page cache. A read-only open of a file whose cached pages are kept therefore counts as a read.

use std::sync::Weak;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::Mutation;
use cairn_proto::tunables::tunables;
use cairn_runtime::persistent;
use futures::FutureExt;

use super::Filesystem;
use crate::open_files::{AccessIsSent, FileHandle};

/// The interval at which the client checks for access times to send.
const TICK: Duration = Duration::from_millis(100);

/// Sends access times to the cluster until the file system is dropped.
pub(super) async fn run(filesystem: Weak<Filesystem>) {
    persistent::run("access times", || send_now_and_then(filesystem.clone())).await;
}

async fn send_now_and_then(filesystem: Weak<Filesystem>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(filesystem) = filesystem.upgrade() else { return };
        filesystem.send_accesses(filesystem.settings.access_time_delay).await;
    }
}

impl Filesystem {
    /// Records a read through a handle, and returns whether it updates the access time. The kernel already expects that
    /// update if the read came from one of its READ requests.
    pub(crate) fn handle_accessed(&self, handle: &FileHandle) -> bool {
        let file = handle.file();
        if !self.settings.relatime.is_on() || !handle.counts_accesses {
            return false;
        }
        let at = self.leases.clock().time_of_day();
        let changed = file.lock().accessed(at);
        if changed == Some(AccessIsSent::ByItself) {
            self.leases.lock().note_access(file.inode, at);
            self.access_times.note();
        }
        changed.is_some()
    }

    /// Records that an application is about to read a file from the page cache. Must be called before the reply to the
    /// open. A later notification would make the kernel discard the reply to the application's next call.
    pub(crate) fn opened_to_read(&self, handle: &FileHandle) {
        if self.handle_accessed(handle) {
            let _runtime = self.runtime.enter();
            // The kernel already has the inode that it is opening, so the invalidation does not need to wait.
            let _ = self.kernel().invalidate_attributes(handle.file().inode).now_or_never();
        }
    }

    /// Records that an application has read a directory or a symlink.
    pub(crate) fn accessed(&self, inode: InodeId) {
        if self.settings.relatime.is_on() && self.leases.lock().accessed(inode, self.leases.clock().time_of_day()) {
            self.access_times.note();
        }
    }

    /// Sends access times to the cluster if there are many, or if some have waited for `delay`.
    pub async fn send_accesses(&self, delay: Duration) {
        let untold = self.leases.lock().accesses().len();
        if !self.access_times.is_due(untold, delay) {
            return;
        }
        let _sending = self.access_times.sending.lock().await;
        self.access_times.reset_timer();
        loop {
            let accesses = self.leases.lock().accesses().first(tunables().leases_per_message);
            if accesses.is_empty() {
                return;
            }
            match self.submit(RequestId::random(), Mutation::Accessed { accesses: accesses.clone() }).await {
                Ok(_) => self.leases.lock().accesses().sent(&accesses),
                Err(error) => {
                    tracing::debug!(%error, "cannot send access times; will try again later");
                    return self.access_times.note();
                }
            }
        }
    }

    /// Discards the access times from earlier reads, because an application is setting the time explicitly. Must be
    /// awaited before that change is sent to the cluster.
    pub(crate) async fn access_time_is_set(&self, inode: InodeId) {
        if let Some(file) = self.files.get(inode) {
            file.lock().access_time_is_set();
        }
        self.leases.lock().accesses().forget(inode);
        drop(self.access_times.sending.lock().await);
    }
}
