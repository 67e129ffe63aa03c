//! Holds the [`Filesystem`] that serves the kernel's requests. A `Filesystem` lasts as long as its session, and is then
//! replaced by a new instance (see `session_recovery` in [`crate::filesystem`]). Applications notice only a delay.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::RequestId;
use parking_lot::RwLock;

use crate::cluster::ClientError;
use crate::filesystem::writeback::SyncScope;
use crate::filesystem::{Caller, Filesystem};

/// The interval at which a waiting call checks whether it can continue.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The `Filesystem` that currently serves requests.
pub struct Serving(RwLock<Arc<Filesystem>>);

impl Serving {
    /// Starts serving requests with this `Filesystem`.
    pub fn new(core: Arc<Filesystem>) -> Self {
        Self(RwLock::new(core))
    }

    /// Returns the current `Filesystem`, for requests that are served from memory or do not need the cluster.
    pub fn core(&self) -> Arc<Filesystem> {
        self.0.read().clone()
    }

    /// Returns the `Filesystem` for a call that needs the cluster. If the session may have ended, waits until there is
    /// a usable session. The call would fail now, but can succeed on a new session. An idle session is woken first. The
    /// caller must apply a timeout.
    pub async fn ready(&self) -> Arc<Filesystem> {
        loop {
            let core = self.core();
            // No session can help such a client, so the call should get the cluster's refusal instead of a timeout.
            if core.backend().metadata().is_refused() {
                return core;
            }
            if !core.backend().metadata().wake_up(POLL_INTERVAL).await {
                continue;
            }
            if !core.may_have_lost_its_session() {
                return core;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Implements fsync(2) or fdatasync(2) like [`Filesystem::sync_with_scope`]. If the session ends during the call,
    /// only the next `Filesystem` knows whether the changes are kept, so the call is repeated there.
    pub async fn sync(&self, request: RequestId, handle: u64, wanted: SyncScope) -> Result<(), ClientError> {
        loop {
            let core = self.ready().await;
            if let Some(result) = core.sync_with_scope(request, &*core.handle(handle)?, wanted).await {
                return result;
            }
        }
    }

    /// Works like [`Self::sync`] for a directory.
    pub async fn sync_mount(&self, caller: Caller) -> Result<(), ClientError> {
        loop {
            if let Some(result) = self.ready().await.sync_mount(caller).await {
                return result;
            }
        }
    }

    /// Releases the handle of a file that an application has closed.
    pub fn release(&self, handle: u64) {
        self.0.read().release(handle);
    }

    /// Releases the handle of a directory that an application has closed.
    pub fn release_directory(&self, handle: u64) {
        self.0.read().release_directory(handle);
    }

    /// Switches to a new `Filesystem`, which has already taken over the open files and directories.
    pub fn replace(&self, successor: Arc<Filesystem>) {
        // The write lock prevents handles from being released during the switch.
        let mut core = self.0.write();
        successor.release_what_was_closed(&core);
        *core = successor;
    }
}
