//! Holds the [`Filesystem`] that serves the kernel's requests. A `Filesystem` lasts as long as its session, and is then
//! replaced by a new instance (see `session_recovery` in [`crate::filesystem`]). Applications notice only a delay.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::limits::SHARED_LEASE;
use cairn_proto::protocol::load::LoadSource;
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::cluster::{ClientError, Measured};
use crate::filesystem::gate::Access;
use crate::filesystem::kernel_writes::KernelWrite;
use crate::filesystem::shutdown::{STORE_TIMEOUT, Unstored};
use crate::filesystem::writeback::SyncScope;
use crate::filesystem::{Caller, Filesystem};

/// The interval at which a waiting call checks whether it can continue.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The `Filesystem` that currently serves requests.
pub struct Serving {
    core: RwLock<Arc<Filesystem>>,
    /// The reason of the cluster's latest refusal to open a session.
    refusals: watch::Sender<String>,
    /// Notified while calls are waiting for a new session.
    wanted: Notify,
}

impl Serving {
    /// Starts serving requests with this `Filesystem`.
    pub fn new(core: Arc<Filesystem>) -> Self {
        Self { core: RwLock::new(core), refusals: watch::Sender::default(), wanted: Notify::new() }
    }

    /// Returns the current `Filesystem`, for requests that are served from memory or do not need the cluster.
    pub fn core(&self) -> Arc<Filesystem> {
        self.core.read().clone()
    }

    /// See [`LoadMeter::begin`](crate::cluster::LoadMeter::begin).
    pub fn measure(
        &self,
        caller: (u32, Option<u32>),
        inode: Option<InodeId>,
        identify: impl FnOnce() -> LoadSource,
    ) -> Measured {
        self.core.read().backend().metadata().load().begin(caller, inode, identify)
    }

    /// Returns the `Filesystem` for a call that needs the cluster. If the session may have ended, waits until there is
    /// a usable session. The call would fail now, but can succeed on a new session. An idle session is woken first. The
    /// caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the cluster refuses to open a session during the wait, or if the [gate](crate::filesystem::gate) refuses
    /// the current request.
    pub async fn ready(&self) -> Result<Arc<Filesystem>, ClientError> {
        let refusals = self.refusals.subscribe();
        loop {
            let core = self.core();
            // No session can help such a client, so the call should get the cluster's refusal instead of a timeout.
            if core.backend().metadata().is_refused() {
                return Ok(core);
            }
            if core.has_lost_its_session() {
                if refusals.has_changed().unwrap_or(false) {
                    return Err(ClientError::Refused { reason: refusals.borrow().clone() });
                }
                self.wanted.notify_waiters();
            }
            if !core.backend().metadata().wake_up(POLL_INTERVAL).await {
                continue;
            }
            if !core.may_have_lost_its_session() {
                if let Some(access) = Access::current() {
                    core.admit(&access).await?;
                }
                return Ok(core);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Works like [`Self::ready`], but outlasts refusals. This is for the release of locks, which a resumed session
    /// would otherwise keep forever.
    pub async fn eventually_ready(&self) -> Arc<Filesystem> {
        loop {
            match self.ready().await {
                Ok(core) => return core,
                Err(_) => tokio::time::sleep(SHARED_LEASE).await,
            }
        }
    }

    /// Fails the calls that are waiting for a new session.
    pub(crate) fn refuse(&self, reason: &str) {
        self.refusals.send_replace(reason.to_owned());
    }

    /// Returns when a call is waiting for a new session.
    pub(crate) async fn until_wanted(&self) {
        self.wanted.notified().await;
    }

    /// Stores the writeback of a mapping. No application can repeat it, so it outlasts an outage of the cluster.
    pub async fn write_back(&self, caller: Caller, write: KernelWrite, pages: Bytes) -> Result<u32, ClientError> {
        let mut held = self.core().hold_pages(write.inode);
        loop {
            if let Some(result) = self.ready().await?.write_held_pages(&mut held, caller, write, pages.clone()).await {
                return result;
            }
        }
    }

    /// Implements fsync(2) or fdatasync(2) like [`Filesystem::sync_with_scope`]. If the session ends during the call,
    /// only the next `Filesystem` knows whether the changes are kept, so the call is repeated there.
    pub async fn sync(&self, request: RequestId, handle: u64, wanted: SyncScope) -> Result<(), ClientError> {
        loop {
            let core = self.ready().await?;
            if let Some(result) = core.sync_with_scope(request, &*core.handle(handle)?, wanted).await {
                return result;
            }
        }
    }

    /// Works like [`Self::sync`] for a directory, which is given by its inode and its handle.
    pub async fn sync_directory(&self, caller: Caller, directory: (InodeId, u64)) -> Result<(), ClientError> {
        loop {
            if let Some(result) = self.ready().await?.sync_open_directory(caller, Some(directory)).await {
                return result;
            }
        }
    }

    /// Stores all pending changes, even if that needs a recovery of the session, and then shuts the file system down.
    /// `end_recoveries` must stop the task that replaces the `Filesystem`.
    pub async fn shut_down(&self, end_recoveries: impl FnOnce()) -> Result<(), Unstored> {
        let deadline = Instant::now() + STORE_TIMEOUT;
        let (core, stored) = loop {
            let (core, left) = (self.core(), deadline.saturating_duration_since(Instant::now()));
            let stored = if core.has_unstored() { core.store_within(left).await } else { Ok(()) };
            if !core.has_lost_its_session() || !core.has_unstored() || left.is_zero() {
                break (core, stored);
            }
            let _ = tokio::time::timeout_at(deadline, self.eventually_ready()).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        end_recoveries();
        core.close(stored).await
    }

    /// Releases the handle of a file that an application has closed.
    pub fn release(&self, handle: u64) {
        self.core.read().release(handle);
    }

    /// Releases the handle of a directory that an application has closed.
    pub fn release_directory(&self, handle: u64) {
        self.core.read().release_directory(handle);
    }

    /// Switches to a new `Filesystem`, which has already taken over the open files and directories.
    pub fn replace(&self, successor: Arc<Filesystem>) {
        // The write lock prevents handles from being released during the switch.
        let mut core = self.core.write();
        successor.release_what_was_closed(&core);
        *core = successor;
    }
}
