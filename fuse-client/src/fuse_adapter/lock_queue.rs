//! Serves the requests that wait for a lock (F_SETLKW and flock). Such a request can stay unanswered for any length of
//! time, so a handover cannot wait for it. The handover suspends the wait instead, and the successor begins it again
//! and responds to the kernel's original request.

use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::locks::Locked;
use cairn_client::serving::Serving;
use cairn_proto::ids::RequestId;
use fuser::{Errno, ReplyEmpty};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::dispatch::finish;
use super::in_flight::InFlight;
use super::lock_request::KernelLockRequest;
use super::replies::reply_empty;

/// A request that waits for a lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct WaitingLock {
    /// The kernel's number for the request.
    pub(super) unique: u64,
    pub(super) asked: KernelLockRequest,
    pub(super) write: bool,
}

/// The waiting lock requests of one mount.
pub(super) struct LockQueue {
    serving: Arc<Serving>,
    in_flight: InFlight,
    /// The FUSE connection, for responses to requests that were suspended.
    device: OnceLock<OwnedFd>,
    is_suspended: watch::Sender<bool>,
    suspended: Mutex<Vec<WaitingLock>>,
}

impl LockQueue {
    pub(super) fn new(serving: Arc<Serving>, in_flight: InFlight) -> Self {
        let (device, is_suspended, suspended) = (OnceLock::new(), watch::Sender::new(false), Mutex::default());
        Self { serving, in_flight, device, is_suspended, suspended }
    }

    /// Sets the descriptor from which the requests are read.
    pub(super) fn mounted(&self, device: OwnedFd) {
        self.device.get_or_init(|| device);
    }

    /// Waits for the lock and responds, unless the wait is suspended first. `reply` is `None` if the request was
    /// suspended before.
    ///
    /// There is no overall timeout. The `Filesystem` applies a timeout to each attempt, and releases the lock if it is
    /// granted after that timeout. A signal to the calling application ends the wait.
    pub(super) async fn wait(self: Arc<Self>, waiting: WaitingLock, reply: Option<ReplyEmpty>) {
        let (request, begun, asked) = (RequestId::random(), Instant::now(), waiting.asked);
        let filesystem = self.serving.ready().await;
        let lock = asked.lock(asked.task.lock_call().await, waiting.write);
        let (is_visible, bound) = (asked.task.is_visible(), self.serving.core().settings().call_timeout);
        // If the client cannot see the caller's signals, the wait ends after the usual request timeout. Without a
        // timeout, not even a fatal signal could end the caller's wait.
        let given_up =
            async { if is_visible { asked.task.interrupted().await } else { tokio::time::sleep(bound).await } };
        let (mut suspension, mut is_suspended) = (self.is_suspended.subscribe(), false);
        let interrupted = async {
            tokio::select! {
                () = given_up => {}
                _ = suspension.wait_for(|is_suspended| *is_suspended) => is_suspended = true,
            }
        };
        let locking = async {
            let filesystem = filesystem?;
            asked.check_handle(&filesystem)?;
            filesystem.lock_waiting(request, asked.handle, lock, interrupted).await
        };
        let result = match locking.await {
            Ok(Locked::Interrupted) if is_suspended => {
                // Dropping the reply object would respond with EIO.
                let _unanswered = ManuallyDrop::new(reply);
                return self.set_aside(waiting);
            }
            Ok(Locked::Interrupted) if !is_visible => {
                let tried = "the process that requested the lock is not visible to the client".to_owned();
                Err(ClientError::TimedOut { what: "lock", waited: bound, tried })
            }
            result => result,
        };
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
        let header = [&16_u32.to_ne_bytes()[..], &error.to_ne_bytes(), &unique.to_ne_bytes()].concat();
        rustix::io::write(self.device.get().ok_or(io::ErrorKind::NotConnected)?, &header)?;
        Ok(())
    }

    /// Makes all present and future waits end without a response.
    pub(super) fn suspend(&self) {
        self.is_suspended.send_replace(true);
    }

    /// Returns the requests whose waits have ended because of [`Self::suspend`].
    pub(super) fn suspended(&self) -> Vec<WaitingLock> {
        self.suspended.lock().clone()
    }

    /// Ends the suspension, and begins the suspended waits again.
    pub(super) fn resume(self: &Arc<Self>) {
        let mut suspended = self.suspended.lock();
        self.is_suspended.send_replace(false);
        suspended.drain(..).for_each(|waiting| self.begin_again(waiting));
    }

    /// Begins to wait for a request that this client or its predecessor has suspended.
    pub(super) fn begin_again(self: &Arc<Self>, waiting: WaitingLock) {
        cairn_runtime::task::spawn(self.in_flight.begin().during(self.clone().wait(waiting, None)));
    }
}
