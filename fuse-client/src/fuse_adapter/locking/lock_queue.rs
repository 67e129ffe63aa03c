//! Serves the requests that wait for a lock (F_SETLKW and flock). Such a request can stay unanswered for any length of
//! time, so a handover cannot wait for it. The handover suspends the wait instead, and the successor begins it again
//! and responds to the kernel's original request.

use std::collections::HashMap;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::locks::Locked;
use cairn_client::lifecycle::serving::Serving;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::LockKind;
use fuser::{Errno, ReplyEmpty};
use futures::future::join;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::lock_request::KernelLockRequest;
use crate::fuse_adapter::caches::notifier::message;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::dispatch::finish;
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
}

/// The waiting lock requests of one mount.
pub(crate) struct LockQueue {
    serving: Arc<Serving>,
    in_flight: InFlight,
    /// The FUSE connection, for responses to requests that were suspended.
    device: OnceLock<OwnedFd>,
    is_suspended: watch::Sender<bool>,
    suspended: Mutex<Vec<WaitingLock>>,
    /// Whether each request without a response has been interrupted, by the kernel's number.
    interrupts: Mutex<HashMap<u64, watch::Sender<bool>>>,
    /// Whether another process has served the mount before.
    pub(crate) is_adopted: AtomicBool,
}

/// The reason why a wait ends without the lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Signal,
    Suspension,
    Timeout,
}

impl LockQueue {
    pub(crate) fn new(serving: Arc<Serving>, in_flight: InFlight) -> Self {
        let (device, is_suspended, suspended) = (OnceLock::new(), watch::Sender::new(false), Mutex::default());
        let (interrupts, is_adopted) = Default::default();
        Self { serving, in_flight, device, is_suspended, suspended, interrupts, is_adopted }
    }

    /// Sets the descriptor from which the requests are read.
    pub(crate) fn mounted(&self, device: OwnedFd) {
        self.device.get_or_init(|| device);
    }

    /// Waits for the lock and responds, unless the wait is suspended first. `reply` is `None` if the request was
    /// suspended before.
    ///
    /// There is no overall timeout. The `Filesystem` applies a timeout to each attempt, and releases the lock if it is
    /// granted after that timeout. A signal to the calling application ends the wait.
    pub(crate) async fn wait(self: Arc<Self>, waiting: WaitingLock, reply: Option<ReplyEmpty>) {
        let (request, begun, asked) = (RequestId::random(), Instant::now(), waiting.asked);
        let mut interrupt = self.interrupts.lock().entry(waiting.unique).or_default().subscribe();
        let (mut suspension, mut end) = (self.is_suspended.subscribe(), End::Signal);
        let ended = async {
            end = tokio::select! {
                _ = join(async { drop(interrupt.wait_for(|it| *it).await) }, tokio::time::sleep(SHORTEST_WAIT)) => End::Signal,
                end = self.poll_for_signal(asked.task) => end,
                _ = suspension.wait_for(|is_suspended| *is_suspended) => End::Suspension,
            }
        };
        let result = match self.lock(request, waiting, ended).await {
            Ok(Locked::Interrupted) if end == End::Suspension => {
                // Dropping the reply object would respond with EIO.
                let _unanswered = ManuallyDrop::new(reply);
                return self.set_aside(waiting);
            }
            Ok(Locked::Interrupted) if end == End::Timeout => {
                let tried = "the process that requested the lock is not visible to the client".to_owned();
                Err(ClientError::TimedOut { what: "lock", waited: begun.elapsed(), tried })
            }
            result => result,
        };
        self.interrupts.lock().remove(&waiting.unique);
        let result = finish("setlkw", request, begun, result)
            .and_then(|locked| if locked == Locked::Granted { Ok(()) } else { Err(Errno::EINTR) });
        match reply {
            Some(reply) => reply_empty(reply, result),
            None => {
                if let Err(error) = self.respond(waiting.unique, result) {
                    tracing::error!(%request, %error, "cannot respond to a lock request");
                }
            }
        }
    }

    /// Waits for the lock until `ended` completes.
    async fn lock(
        &self,
        request: RequestId,
        WaitingLock { asked, write, .. }: WaitingLock,
        ended: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        let filesystem = self.serving.ready().await?;
        let (lock, mut ended) = (asked.lock(&filesystem, write).await?, pin!(ended));
        loop {
            let result = filesystem.lock_waiting(request, asked.handle, lock, &mut ended).await;
            // Linux reports no deadlock to an OFD lock, because another thread may still release the open file's locks.
            if result != Err(FsError::Deadlock.into()) || asked.task.lock_kind().await != Some(LockKind::Ofd) {
                return result;
            }
            if tokio::time::timeout(DEADLOCK_PAUSE, &mut ended).await.is_ok() {
                return Ok(Locked::Interrupted);
            }
        }
    }

    /// Completes when the caller has a signal for which no interrupt may arrive. That is so only after a handover: the
    /// predecessor may have received the interrupt, or may have told the kernel to send none.
    async fn poll_for_signal(&self, task: CallerTask) -> End {
        if !self.is_adopted.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        if task.is_visible() {
            task.interrupted().await;
            return End::Signal;
        }
        // Without a timeout, not even a fatal signal could end the caller's wait.
        tokio::time::sleep(self.serving.core().settings().call_timeout).await;
        End::Timeout
    }

    /// Ends the wait of a request whose caller has received a signal. Other requests are not interrupted.
    pub(crate) fn interrupt(&self, unique: u64) {
        self.interrupts.lock().get(&unique).into_iter().for_each(|interrupt| interrupt.send_modify(|it| *it = true));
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
        cairn_runtime::task::spawn(self.in_flight.during(self.clone().wait(waiting, None)));
    }
}
