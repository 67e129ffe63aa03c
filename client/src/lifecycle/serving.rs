//! Holds the [`Filesystem`] that serves the kernel's requests. A `Filesystem` lasts as long as its session, and is then
//! replaced by a new instance (see `session_recovery` in [`crate::filesystem`]). Applications notice only a delay.

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::limits::SHARED_LEASE;
use cairn_proto::protocol::load::LoadSource;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::calls::context::check_deadline;
use crate::calls::order::Order;
use crate::cluster::{ClientError, Measured};
use crate::filesystem::Filesystem;
use crate::filesystem::shutdown::{STORE_TIMEOUT, Unstored};

/// The interval at which a waiting call checks whether it can continue.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a late request can still change.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Subject {
    Inode(InodeId),
    /// The locks on a file of the owner that has this ID in the kernel.
    LockOwner(InodeId, u64),
}

/// The `Filesystem` that currently serves requests.
pub struct Serving {
    core: RwLock<Arc<Filesystem>>,
    /// The reason of the cluster's latest refusal to open a session.
    refusals: watch::Sender<String>,
    /// Notified while calls are waiting for a new session.
    wanted: Notify,
    /// The number of requests that have been waiting for long, and since when there have been any.
    waiting: Mutex<(usize, Instant)>,
    /// Whether the client is shutting down, and has stopped waiting for the cluster.
    has_stopped: watch::Sender<bool>,
    /// The late requests, which can outlast a session.
    pub(super) order: Arc<Order<Subject>>,
}

impl Serving {
    /// Starts serving requests with this `Filesystem`.
    pub fn new(core: Arc<Filesystem>) -> Self {
        Self {
            core: RwLock::new(core),
            refusals: watch::Sender::default(),
            wanted: Notify::new(),
            waiting: Mutex::new((0, Instant::now())),
            has_stopped: watch::Sender::new(false),
            order: Arc::default(),
        }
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
    /// a usable session. The call would fail now, but can succeed on a new session. An idle session is woken first.
    ///
    /// # Errors
    /// Fails if the cluster refuses to open a session during the wait, or if the current call becomes late.
    pub async fn ready(&self) -> Result<Arc<Filesystem>, ClientError> {
        self.until_ready(|| check_deadline("wait for a session")).await
    }

    /// Works like [`Self::ready`], but outlasts refusals and the deadline.
    pub(super) async fn eventually_ready(&self) -> Arc<Filesystem> {
        loop {
            match self.until_ready(|| Ok(())).await {
                Ok(core) => return core,
                Err(_) => tokio::time::sleep(SHARED_LEASE).await,
            }
        }
    }

    async fn until_ready(&self, check: fn() -> Result<(), ClientError>) -> Result<Arc<Filesystem>, ClientError> {
        let refusals = self.refusals.subscribe();
        loop {
            let core = self.core();
            // No session can help such a client, so the call should get the cluster's refusal instead of a timeout.
            if core.backend().metadata().is_refused() {
                return check().map(|()| core);
            }
            if core.has_lost_its_session() {
                if refusals.has_changed().unwrap_or(false) {
                    return Err(ClientError::Refused { reason: refusals.borrow().clone() });
                }
                self.wanted.notify_waiters();
            }
            let is_awake = core.backend().metadata().wake_up(POLL_INTERVAL).await;
            check()?;
            if is_awake && !core.may_have_lost_its_session() {
                return Ok(core);
            } else if is_awake {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Counts a request as waiting for long, until this future is dropped. Only the first request and the last are logged.
    pub(super) async fn log_wait(&self, operation: &'static str) {
        {
            let mut waiting = self.waiting.lock();
            if waiting.0 == 0 {
                waiting.1 = Instant::now();
                tracing::warn!(operation, "calls are waiting for the cluster; see 'cairnctl status'");
            }
            waiting.0 += 1;
        }
        let _counted = DropGuard::new((), |()| {
            let mut waiting = self.waiting.lock();
            waiting.0 -= 1;
            if waiting.0 == 0 {
                tracing::info!(after = ?waiting.1.elapsed(), "calls are no longer waiting for the cluster");
            }
        });
        std::future::pending::<()>().await;
    }

    /// Completes when [`Self::shut_down`] ends the requests that are still waiting. The exit of the process would not
    /// end them while one of its threads waits in the kernel for a page or a directory that such a request has locked.
    pub(super) async fn until_stopped(&self) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.has_stopped.subscribe().wait_for(|has_stopped| *has_stopped).await;
    }

    /// Fails the calls that are waiting for a new session.
    pub(crate) fn refuse(&self, reason: &str) {
        self.refusals.send_replace(reason.to_owned());
    }

    /// Returns when a call is waiting for a new session.
    pub(crate) async fn until_wanted(&self) {
        self.wanted.notified().await;
    }

    /// Stores all pending changes, even if that needs a recovery of the session, and then shuts the file system down.
    /// `end_recoveries` must stop the task that replaces the `Filesystem`.
    pub async fn shut_down(&self, end_recoveries: impl FnOnce()) -> Result<(), Unstored> {
        let deadline = Instant::now() + STORE_TIMEOUT;
        let (core, stored) = loop {
            let (core, left) = (self.core(), deadline.saturating_duration_since(Instant::now()));
            let stored = if core.unstored.has_any() { core.store_within(left).await } else { Ok(()) };
            // Returned pages end their way in the next session.
            let is_left = core.unstored.has_any() || !Arc::ptr_eq(&core, &self.core());
            if !core.has_lost_its_session() || !is_left || left.is_zero() {
                break (core, stored);
            }
            let _ = tokio::time::timeout_at(deadline, self.eventually_ready()).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        end_recoveries();
        self.has_stopped.send_replace(true);
        core.close(stored).await
    }

    /// Releases the handle of a file that an application has closed.
    pub fn release(&self, handle: u64) {
        self.core.read().handles.release(handle);
    }

    /// Releases the handle of a directory that an application has closed.
    pub fn release_directory(&self, handle: u64) {
        self.core.read().directories.release_directory(handle);
    }

    /// Switches to a new `Filesystem`, which has already taken over the open files and directories.
    pub fn replace(&self, successor: Arc<Filesystem>) {
        // The write lock prevents handles from being released during the switch.
        let mut core = self.core.write();
        successor.release_what_was_closed(&core);
        *core = successor;
    }
}
