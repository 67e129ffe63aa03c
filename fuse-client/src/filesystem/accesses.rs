//! Reads change access times, as relatime has it: shown at once, sent to the cluster a little later and many at once.
//! The mount does not see reads that the kernel answers from its pages. So who opens a file of which it has pages, for
//! reading only, counts as having read it.

use std::sync::Weak;
use std::time::Duration;

use cairn_common::ids::{InodeId, RequestId};
use cairn_common::persistent;
use cairn_common::protocol::metadata::Mutation;
use cairn_common::tunables::tunables;
use futures::FutureExt;

use super::Filesystem;
use crate::open_files::{AccessIsSent, FileHandle};

/// How often it is looked whether some are to be sent.
const TICK: Duration = Duration::from_millis(100);

/// Sends them to the cluster, until the file system is gone.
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
    /// A program reads through a handle. Answers whether that changes the access time, which the kernel
    /// knows where it is its own READ.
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

    /// A program is about to read what the kernel has of a file. To be called before its open is answered: later, the
    /// kernel would throw away what the program's next call asks for.
    pub(crate) fn opened_to_read(&self, handle: &FileHandle) {
        if self.handle_accessed(handle) {
            let _runtime = self.runtime.enter();
            // The kernel knows what it opens, so there is nothing to wait for.
            let _ = self.kernel().invalidate_attributes(handle.file().inode).now_or_never();
        }
    }

    /// A program reads a directory or a symlink.
    pub(crate) fn accessed(&self, inode: InodeId) {
        if self.settings.relatime.is_on() && self.leases.lock().accessed(inode, self.leases.clock().time_of_day()) {
            self.access_times.note();
        }
    }

    /// Sends access times to the cluster, if some wait for as long as `delay`, or many.
    pub(crate) async fn send_accesses(&self, delay: Duration) {
        let untold = self.leases.lock().accesses().len();
        if !self.access_times.is_due(untold, delay) {
            return;
        }
        let _sending = self.access_times.sending.lock().await;
        self.access_times.begin_anew();
        loop {
            let accesses = self.leases.lock().accesses().first(tunables().leases_per_message);
            if accesses.is_empty() {
                return;
            }
            match self.submit(RequestId::random(), Mutation::Accessed { accesses: accesses.clone() }).await {
                Ok(_) => self.leases.lock().accesses().sent(&accesses),
                Err(error) => {
                    tracing::debug!(%error, "access times are sent later, if ever");
                    return self.access_times.note();
                }
            }
        }
    }

    /// A program sets the time itself: reads of before do not count any more. To be awaited before that is sent to the
    /// cluster.
    pub(crate) async fn access_time_is_set(&self, inode: InodeId) {
        if let Some(file) = self.files.get(inode) {
            file.lock().access_time_is_set();
        }
        self.leases.lock().accesses().forget(inode);
        drop(self.access_times.sending.lock().await);
    }
}
