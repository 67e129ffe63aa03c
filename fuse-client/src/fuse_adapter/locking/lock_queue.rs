//! Serves the requests that wait for a lock (F_SETLKW and flock). Such a request can stay unanswered for any length of
//! time, so a handover cannot wait for it. The handover suspends the wait instead, and the successor begins it again
//! and responds to the kernel's original request.

use std::collections::HashSet;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::gate::{Access, Need};
use cairn_client::filesystem::locks::Locked;
use cairn_client::lifecycle::request::{Admission, Request, Wait};
use cairn_client::lifecycle::serving::Serving;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;
use fuser::{Errno, ReplyEmpty};
use futures::FutureExt;
use futures::future::join;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::lock_request::KernelLockRequest;
use crate::fuse_adapter::caches::notifier::message;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::callers::interrupts::Interrupts;
use crate::fuse_adapter::dispatch::failure;
use crate::fuse_adapter::handover::in_flight::InFlight;
use crate::fuse_adapter::replies::reply_empty;

/// A signal ends a wait only after this time, so that a process with frequent signals still gets a free lock.
const SHORTEST_WAIT: Duration = Duration::from_millis(50);
/// The pause before a request for an OFD lock that is part of a deadlock joins the queue again.
const DEADLOCK_PAUSE: Duration = Duration::from_millis(100);

/// A request that waits for a lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WaitingLock {
    /// The kernel's number for the request.
    pub(crate) unique: u64,
    pub(crate) asked: KernelLockRequest,
    pub(crate) write: bool,
    /// Whether this is an F_SETLK that may open a lock table of LMDB. It waits only for another mount's use of the table.
    pub(crate) opens_table: bool,
}

/// The waiting lock requests of one mount.
pub(crate) struct LockQueue {
    serving: Arc<Serving>,
    in_flight: InFlight,
    /// The FUSE connection, for responses to requests that were suspended.
    device: OnceLock<OwnedFd>,
    is_suspended: watch::Sender<bool>,
    suspended: Mutex<Vec<WaitingLock>>,
    /// The handles whose last request to open a lock table has timed out.
    timed_out: Mutex<HashSet<u64>>,
    interrupts: Arc<Interrupts>,
    longest_wait: Option<Duration>,
    /// Whether another process has served the mount before.
    pub(crate) is_adopted: AtomicBool,
}

/// How a wait has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Granted,
    Signal,
    Suspension,
}

impl LockQueue {
    pub(crate) fn new(
        serving: Arc<Serving>,
        in_flight: InFlight,
        interrupts: Arc<Interrupts>,
        longest_wait: Option<Duration>,
    ) -> Self {
        let (device, is_suspended, suspended, timed_out, is_adopted) = Default::default();
        Self { serving, in_flight, device, is_suspended, suspended, timed_out, interrupts, longest_wait, is_adopted }
    }

    /// Sets the descriptor from which the requests are read.
    pub(crate) fn mounted(&self, device: OwnedFd) {
        self.device.get_or_init(|| device);
    }

    /// Waits for the lock, a signal or a suspension. There is no overall timeout, unless the kernel has one. On a soft
    /// mount, the wait for a session has one, and so has each attempt. The `Filesystem` releases a lock that is granted
    /// after the wait has ended.
    pub(crate) async fn wait(
        self: Arc<Self>,
        admission: Admission,
        request: RequestId,
        waiting: WaitingLock,
    ) -> Result<End, ClientError> {
        let (mut suspension, mut end) = (self.is_suspended.subscribe(), Ok(End::Signal));
        let signaled = self.interrupts.signaled(waiting.unique);
        let ended = async {
            end = tokio::select! {
                _ = join(signaled, tokio::time::sleep(SHORTEST_WAIT)) => Ok(End::Signal),
                end = self.poll_for_signal(waiting.asked.task) => end,
                error = self.time_limit() => Err(error),
                _ = suspension.wait_for(|is_suspended| *is_suspended) => Ok(End::Suspension),
            }
        };
        if Self::lock(&admission, request, waiting, ended).await? == Locked::Granted { Ok(End::Granted) } else { end }
    }

    /// Responds to a request, or sets it aside if its wait is suspended. `reply` is `None` if it was suspended before.
    pub(crate) fn answer(self: &Arc<Self>, waiting: WaitingLock, end: Result<End, Errno>, reply: Option<ReplyEmpty>) {
        if end == Ok(End::Suspension) {
            // Dropping the reply object would respond with EIO.
            let _unanswered = ManuallyDrop::new(reply);
            return self.set_aside(waiting);
        }
        let result = end.and_then(|end| if end == End::Granted { Ok(()) } else { Err(Errno::EINTR) });
        if waiting.opens_table && result == Err(Errno::ETIMEDOUT) {
            self.timed_out.lock().insert(waiting.asked.handle);
        }
        if let Some(reply) = reply {
            reply_empty(reply, result);
        } else if let Err(error) = self.respond(waiting.unique, result) {
            tracing::error!(%error, "cannot respond to a lock request");
        }
    }

    /// Returns once that a handle's request to open a lock table has timed out. LMDB takes any error for a refusal, and
    /// goes on with a read lock. That must fail too, because nobody may have initialized the table.
    pub(crate) fn take_timeout(&self, handle: u64) -> bool {
        self.timed_out.lock().remove(&handle)
    }

    /// Waits for the lock until `ended` completes.
    async fn lock(
        admission: &Admission,
        request: RequestId,
        WaitingLock { asked, write, opens_table, .. }: WaitingLock,
        ended: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        let mut ended = pin!(ended);
        loop {
            let filesystem = tokio::select! {
                biased;
                core = admission.core() => core?,
                () = &mut ended => return Ok(Locked::Interrupted),
            };
            let lock = asked.lock(&filesystem, write)?;
            let result = if opens_table {
                Box::pin(filesystem.lock_table(request, asked.handle, lock, &mut ended)).await
            } else {
                filesystem.lock_waiting(request, asked.handle, lock, &mut ended).await
            };
            // The recovery releases a lock that the cluster may have granted, so the wait can begin again.
            if let Err(error) = &result
                && admission.may_repeat(&filesystem, error).await
            {
                continue;
            }
            // Linux reports no deadlock to an OFD lock, because another thread may still release the open file's locks.
            if result != Err(FsError::Deadlock.into()) || !asked.task.requests_ofd_lock().await {
                return result;
            }
            if tokio::time::timeout(DEADLOCK_PAUSE, &mut ended).await.is_ok() {
                return Ok(Locked::Interrupted);
            }
        }
    }

    /// Completes when a wait must end, so that the kernel does not abort the mount.
    async fn time_limit(&self) -> ClientError {
        let Some(waited) = self.longest_wait else { return std::future::pending().await };
        tokio::time::sleep(waited).await;
        let tried = "the kernel's timeout for FUSE requests allows no longer wait".to_owned();
        ClientError::TimedOut { what: "lock", waited, tried }
    }

    /// Completes when the caller has a signal for which no interrupt may arrive. That is so only after a handover: the
    /// predecessor may have received the interrupt, or may have told the kernel to send none.
    async fn poll_for_signal(&self, task: CallerTask) -> Result<End, ClientError> {
        if !self.is_adopted.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        if task.is_visible() {
            task.interrupted().await;
            return Ok(End::Signal);
        }
        // Without a timeout, not even a fatal signal could end the caller's wait.
        let waited = self.serving.core().settings().call_timeout;
        tokio::time::sleep(waited).await;
        let tried = "the process that requested the lock is not visible to the client".to_owned();
        Err(ClientError::TimedOut { what: "lock", waited, tried })
    }

    fn set_aside(self: &Arc<Self>, waiting: WaitingLock) {
        let mut suspended = self.suspended.lock();
        if *self.is_suspended.borrow() {
            suspended.push(waiting);
        } else {
            // The suspension has already ended.
            self.begin_again(waiting);
        }
    }

    /// Writes a response without a body (`struct fuse_out_header`).
    fn respond(&self, unique: u64, result: Result<(), Errno>) -> io::Result<()> {
        let error = result.err().map_or(0, |errno| -errno.code());
        rustix::io::write(self.device.get().ok_or(io::ErrorKind::NotConnected)?, &message(error, unique, &[]))?;
        Ok(())
    }

    /// Makes all present and future waits end without a response.
    pub(crate) fn suspend(&self) {
        self.is_suspended.send_replace(true);
    }

    /// Returns the requests whose waits have ended because of [`Self::suspend`].
    pub(crate) fn suspended(&self) -> Vec<WaitingLock> {
        self.suspended.lock().clone()
    }

    /// Ends the suspension, and begins the suspended waits again.
    pub(crate) fn resume(self: &Arc<Self>) {
        let mut suspended = self.suspended.lock();
        self.is_suspended.send_replace(false);
        suspended.drain(..).for_each(|waiting| self.begin_again(waiting));
    }

    /// Begins to wait for a request that this client or its predecessor has suspended.
    pub(crate) fn begin_again(self: &Arc<Self>, waiting: WaitingLock) {
        // The request's own user is not known any more.
        let (handle, owner) = (waiting.asked.handle, waiting.asked.kernel_owner);
        let access = Access { user: self.serving.core().user_of(handle), need: Need::Lock { handle, owner } };
        let resumed = Request::arrive(&self.serving, waiting.asked.inode, access, Wait::ForLock);
        let (queue, answering, request) = (self.clone(), self.clone(), RequestId::random());
        let work = move |admission| queue.wait(admission, request, waiting).boxed();
        let respond = move |end: Result<End, ClientError>| {
            answering.answer(waiting, end.map_err(|error| failure("setlkw", request, &error)), None);
        };
        let wait = resumed.run(self.serving.clone(), ("setlkw", None), work, std::future::pending(), respond, drop);
        cairn_runtime::task::spawn(self.in_flight.during(wait));
    }
}
