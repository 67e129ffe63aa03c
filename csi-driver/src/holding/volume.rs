//! A staged volume: the descriptors of its mount, and whether a mount process serves it.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cairn_runtime::held_mount::HeldMount;
use cairn_runtime::mount_control::{self, Ending};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use super::mount_table;

/// The interval at which a holder looks for the successor of a mount process.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Everything that is needed to start a volume's mount process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Staging {
    /// The volume handle.
    pub(crate) id: String,
    /// The mount point.
    pub(crate) path: PathBuf,
    /// The volume's directory.
    pub(crate) inode: u64,
    /// The flags of `cairn-mount` that the volume capability selects.
    pub(crate) flags: BTreeSet<String>,
}

/// The state of a volume's mount process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Client {
    /// The holder has just received the descriptors.
    Unknown,
    /// The process with this ID serves the mount.
    Serving(u32),
    /// The mount waits for a successor.
    Missing,
    /// The holder has closed the descriptors. This state is final.
    Ended,
}

pub(crate) struct Volume {
    pub(crate) staging: Staging,
    /// The device number of the mount.
    pub(crate) device: String,
    /// The handover socket of the mount process.
    pub(crate) socket: PathBuf,
    held: Mutex<Option<HeldMount>>,
    client: watch::Sender<Client>,
    /// The time at which the mount is aborted unless it has a process again.
    deadline: Mutex<Option<Instant>>,
    has_failed: AtomicBool,
    /// Locked while this process has started a successor that neither serves the mount nor has exited.
    pub(crate) starting: tokio::sync::Mutex<()>,
    /// Whether the mount has ended, and this process has no successor left for it and no changes to save.
    is_settled: watch::Sender<bool>,
}

impl Volume {
    /// `time_left` is given if another holder is already waiting for a successor.
    pub(super) fn new(
        staging: Staging,
        device: String,
        socket: PathBuf,
        held: HeldMount,
        time_left: Option<Duration>,
    ) -> Self {
        let deadline = Mutex::new(time_left.map(|left| Instant::now() + left));
        Self {
            staging,
            device,
            socket,
            held: Mutex::new(Some(held)),
            client: watch::Sender::new(Client::Unknown),
            deadline,
            has_failed: AtomicBool::new(false),
            starting: tokio::sync::Mutex::new(()),
            is_settled: watch::Sender::new(false),
        }
    }

    pub(crate) fn client(&self) -> Client {
        *self.client.borrow()
    }

    /// Waits until the state meets a condition, or until it is `Ended`.
    pub(crate) async fn wait_until(&self, condition: impl Fn(Client) -> bool) -> Client {
        let mut client = self.client.subscribe();
        let found = client.wait_for(|client| *client == Client::Ended || condition(*client)).await;
        found.map_or(Client::Ended, |client| *client)
    }

    pub(crate) async fn ended(&self) {
        self.wait_until(|_| false).await;
    }

    /// Waits until the successor that this process is starting, if any, serves the mount or has exited.
    pub(crate) async fn started(&self) {
        drop(self.starting.lock().await);
    }

    /// Waits for the end of the mount, of a successor that was still starting, and of the saving of its changes.
    pub(crate) async fn settled(&self) {
        // The wait cannot fail, because `self` has the sender.
        let _ = self.is_settled.subscribe().wait_for(|is_settled| *is_settled).await;
    }

    pub(super) fn set_settled(&self) {
        self.is_settled.send_replace(true);
    }

    /// Returns whether the last mount process has reported lost changes or a fault when the mount ended.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(SeqCst)
    }

    /// Returns whether the kernel's connection still exists.
    pub(crate) fn is_connected(&self) -> bool {
        self.held.lock().as_ref().is_some_and(HeldMount::is_connected)
    }

    /// Returns copies of the descriptors.
    pub(crate) fn descriptors(&self) -> io::Result<HeldMount> {
        self.held.lock().as_ref().ok_or_else(|| io::Error::other("the mount has ended"))?.try_clone()
    }

    pub(super) fn time_left(&self) -> Option<Duration> {
        self.deadline.lock().map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Closes the descriptors.
    pub(crate) fn end(&self) {
        self.held.lock().take();
        self.client.send_replace(Client::Ended);
    }

    /// Follows the volume's mount processes until the mount ends, or until it has had no process for `timeout`. Returns
    /// the descriptors if the mount has ended without a process, because they may contain buffered changes.
    pub(super) async fn follow(&self, timeout: Duration) -> Option<HeldMount> {
        let was_served = tokio::select! {
            () = self.ended() => true,
            was_served = self.follow_clients(timeout) => was_served,
        };
        let abandoned = self.held.lock().take().filter(|_| !was_served);
        self.end();
        abandoned
    }

    /// Returns whether a process has served the mount until its end.
    async fn follow_clients(&self, timeout: Duration) -> bool {
        let volume = &self.staging.id;
        while self.is_connected() {
            let Ok((held, watch)) = mount_control::watch(&self.socket).await else {
                self.set_client(Client::Missing);
                if *self.deadline.lock().get_or_insert_with(|| Instant::now() + timeout) <= Instant::now() {
                    tracing::error!(volume, ?timeout, "no mount process has taken over; the pods must be restarted");
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            if let Some(own) = &mut *self.held.lock() {
                *own = held;
            }
            self.deadline.lock().take();
            let pid = watch.pid();
            self.set_client(Client::Serving(pid));
            match watch.ended().await {
                Ending::HandedOver | Ending::Suspended => {}
                Ending::Died => tracing::warn!(volume, pid, "the mount process has died"),
                Ending::Unmounted { failed } => {
                    if failed {
                        tracing::error!(volume, "the mount has ended with an error");
                    }
                    self.has_failed.store(failed, SeqCst);
                    return true;
                }
                Ending::Broken => {
                    tracing::error!(volume, "the mount process has died, and only Linux 6.9 or later can replace it");
                    break;
                }
            }
        }
        self.abort().await;
        false
    }

    fn set_client(&self, new: Client) {
        self.client.send_if_modified(|client| *client != Client::Ended && std::mem::replace(client, new) != new);
    }

    /// Ends the connection. Closing the descriptors is not enough, because another process may be stuck with a copy.
    async fn abort(&self) {
        let path = &self.staging.path;
        if self.is_connected()
            && mount_table::at(path).is_ok_and(|mount| mount.is_some_and(|mount| mount.device == self.device))
            && let Err(error) = mount_table::abort(path).await
        {
            tracing::debug!(%error, "cannot abort the mount; the other holder may have done that");
        }
    }
}
