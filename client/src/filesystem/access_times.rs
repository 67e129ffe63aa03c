//! Updates access times on reads, following the mount's access time rule (`relatime` or `strictatime`). A new access
//! time is visible on this client immediately, and is sent to the cluster shortly afterwards in a batch. The client
//! does not see reads that the kernel serves from its page cache. The client therefore counts a read-only open as a
//! read if the kernel keeps the file's cached pages across that open. If that would overwrite a time that an
//! application has set, the kernel drops its pages instead.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::{AccessRule, Attributes, Mutation};
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::delegations::Delegations;
use super::router::Router;
use super::shared::Shared;
use crate::cluster::ClientError;
use crate::open_files::{AccessIsSent, FileHandle};

/// The interval at which the client checks for access times to send.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The client remembers this many inodes whose access time an application has set.
const REMEMBERED_INODES: usize = 64;

/// Sends access times to the cluster until the file system is dropped.
pub(super) async fn run(access_times: Weak<AccessTimes>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(access_times) = access_times.upgrade() else { return };
        access_times.send_accesses(access_times.shared.settings.access_time_delay).await;
    }
}

component! {
    /// Records reads and sends their access times. The unsent access times themselves are in the lease cache.
    pub struct AccessTimes {
        shared: Arc<Shared>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
    } with {
        waiting_since: Mutex<Option<Instant>> = Mutex::default(),
        /// Held while a batch is being sent. An application may set an access time explicitly, and this lock prevents
        /// the batch from overwriting that time with an older one.
        sending: tokio::sync::Mutex<()> = tokio::sync::Mutex::default(),
        /// The last inodes whose access time an application has set, oldest first.
        recently_set: Mutex<VecDeque<InodeId>> = Mutex::default(),
    }
}

impl AccessTimes {
    /// Records a read through a handle, and returns whether the read updates the access time. After a READ request, the
    /// kernel itself assumes that the access time has changed.
    pub(super) fn handle_accessed(&self, handle: &FileHandle) -> bool {
        let file = handle.file();
        if !self.shared.settings.relatime.is_on() || !handle.counts_accesses {
            return false;
        }
        let at = self.shared.leases.clock().time_of_day();
        let changed = file.lock().accessed(at, self.shared.settings.access_rule);
        if changed == Some(AccessIsSent::ByItself) {
            self.shared.leases.lock().note_access(file.inode, at);
            self.note();
        }
        changed.is_some()
    }

    /// Records that an application gives an inode an access time of its choice.
    pub(super) fn remember_chosen(&self, inode: InodeId) {
        let mut inodes = self.recently_set.lock();
        if inodes.len() == REMEMBERED_INODES {
            inodes.pop_front();
        }
        inodes.push_back(inode);
    }

    /// Returns whether a read would replace an access time that an application has chosen, so that an open must not
    /// count as one. Only a chosen time can precede the file's birth.
    pub(super) fn would_replace_chosen(&self, file: &Attributes) -> bool {
        let Shared { settings, leases, .. } = &*self.shared;
        settings.relatime.is_on()
            && file.access_is_due(leases.clock().time_of_day(), settings.access_rule)
            && (file.atime < file.btime || self.recently_set.lock().contains(&file.inode))
    }

    /// Records that an application is about to read a file from the page cache. If the access time changes, this
    /// function invalidates the kernel's cached attributes. The function must be called before the client replies to
    /// the open. If the invalidation came after that reply, the kernel would discard the reply to the application's
    /// next call.
    pub(super) fn opened_to_read(&self, handle: &FileHandle) {
        if self.handle_accessed(handle) {
            let _runtime = self.shared.runtime.enter();
            // The kernel already has the inode that it is opening, so the invalidation does not need to wait.
            let _ = self.shared.kernel().invalidate_attributes(handle.file().inode).now_or_never();
        }
    }

    /// Records that an application has read a directory or a symlink.
    pub(super) fn accessed(&self, inode: InodeId) {
        let Shared { settings, leases, .. } = &*self.shared;
        if settings.relatime.is_on()
            && leases.lock().accessed(inode, leases.clock().time_of_day(), settings.access_rule)
        {
            self.note();
        }
    }

    /// Sends the unsent access times to the cluster if they fill a message, or if some have waited for `delay`.
    #[boxed]
    pub async fn send_accesses(&self, delay: Duration) {
        let unsent = self.shared.leases.lock().accesses().len();
        let has_waited = self.waiting_since.lock().is_some_and(|since| since.elapsed() >= delay);
        let is_due = unsent > 0 && (has_waited || unsent >= tunables().leases_per_message);
        if !is_due {
            return;
        }
        // The log may wait for a flush, and that flush for the lock.
        drop(self.delegations.store_whole_log().await);
        let _sending = self.sending.lock().await;
        // All earlier access times have been sent or are about to be sent.
        *self.waiting_since.lock() = None;
        // This call sends only the access times that are pending now. If it also sent the times of later reads, a busy
        // reader could keep the call running forever under `strictatime`.
        let mut unsent = self.shared.leases.lock().accesses().first(usize::MAX);
        if unsent.extract_if(.., |(inode, _)| self.delegations.has_unsent(*inode)).count() > 0 {
            self.note();
        }
        for accesses in unsent.chunks(tunables().leases_per_message) {
            match self.send(accesses).await {
                Ok(()) => self.shared.leases.lock().accesses().sent(accesses),
                Err(error) => {
                    tracing::debug!(%error, "cannot send access times; will try again later");
                    return self.note();
                }
            }
        }
    }

    /// Sends one batch.
    async fn send(&self, accesses: &[(InodeId, Timestamp)]) -> Result<(), ClientError> {
        let (accesses, is_strict) = (accesses.to_vec(), self.shared.settings.access_rule == AccessRule::Strict);
        let mutation =
            if is_strict { Mutation::AccessedStrictly { accesses } } else { Mutation::Accessed { accesses } };
        self.router.submit(RequestId::random(), mutation).await.map(drop)
    }

    /// Discards the access times from earlier reads, because an application is setting the access time explicitly. Must
    /// be awaited before the explicit time is sent to the cluster.
    pub(super) async fn access_time_is_set(&self, inode: InodeId) {
        if let Some(file) = self.shared.files.get(inode) {
            file.lock().known.access_time_is_set();
        }
        self.shared.leases.lock().accesses().forget(inode);
        drop(self.sending.lock().await);
    }

    /// Records that an access time is waiting to be sent.
    fn note(&self) {
        self.waiting_since.lock().get_or_insert_with(Instant::now);
    }
}
