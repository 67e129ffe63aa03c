//! Makes sure that a child of this process serves every staged volume.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::held_mount::HeldMount;
use cairn_runtime::{durable_file, mount_control};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::{RwLock, watch};
use tokio::time::{sleep, timeout};

use super::launcher::{Launcher, Start};
use crate::holding::peer::Order;
use crate::holding::{Client, Holder, Staging, Volume, mount_table};
use crate::pending::Pending;

/// The interval at which a new mount process is asked whether it serves.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a new mount may take. The process itself gives up after 30 s without a session.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// The first and the longest delay after a successor has failed.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// How long the process of an unmounted volume may take to notice the unmount.
const UNMOUNT_GRACE: Duration = Duration::from_secs(2);
/// How long a process may take to store its data and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(25);

/// A volume, and the newest process that was started for it.
type Supervised = (Arc<Volume>, Option<u32>);

pub(super) struct Supervisor {
    pub(super) holder: Arc<Holder>,
    launcher: Launcher,
    /// Whether this process starts successors. It does not while a newer process of the role exists.
    pub(super) is_active: watch::Sender<bool>,
    /// Each order to stage a volume holds a read lock. A stopping process takes the write lock.
    pub(super) admission: RwLock<()>,
    pending: Pending,
    /// The supervised volumes by mount point.
    children: Mutex<HashMap<PathBuf, Supervised>>,
}

impl Supervisor {
    pub(super) fn new(holder: Arc<Holder>, launcher: Launcher) -> Arc<Self> {
        let (is_active, admission, pending, children) = Default::default();
        Arc::new(Self { holder, launcher, is_active, admission, pending, children })
    }

    pub(super) async fn perform(self: Arc<Self>, order: Order) -> Result<Option<Arc<Volume>>, String> {
        let (Order::Stage(Staging { path, .. }) | Order::Release(path)) = &order;
        let _operation = self.pending.begin(path.display().to_string()).map_err(|busy| busy.message().to_owned())?;
        match order {
            Order::Stage(staging) => self.stage(staging).await.map(Some).map_err(|error| error.to_string()),
            Order::Release(path) => {
                self.release(&path).await;
                Ok(None)
            }
        }
    }

    /// Returns the process that serves a volume, if this process has started it.
    pub(super) fn own_child(&self, volume: &Volume) -> Option<u32> {
        let started = self.children.lock().get(&volume.staging.path)?.1?;
        (volume.client() == Client::Serving(started)).then_some(started)
    }

    /// Starts to supervise the volumes that the holder has received from another process.
    pub(super) fn supervise_all(self: &Arc<Self>) {
        for volume in self.holder.all() {
            self.supervise_with(|| volume, None);
        }
    }

    /// Registers the volume that `volume` returns, together with its process. Holding the lock for both steps keeps
    /// `supervise_all` from taking the new process for one of another supervisor.
    fn supervise_with(self: &Arc<Self>, volume: impl FnOnce() -> Arc<Volume>, child: Option<u32>) -> Arc<Volume> {
        let mut children = self.children.lock();
        let volume = volume();
        if !children.get(&volume.staging.path).is_some_and(|(known, _)| Arc::ptr_eq(known, &volume)) {
            children.insert(volume.staging.path.clone(), (volume.clone(), child));
            tokio::spawn(self.clone().keep_served(volume.clone(), child));
        }
        volume
    }

    async fn stage(self: &Arc<Self>, staging: Staging) -> io::Result<Arc<Volume>> {
        let _admitted = self.admission.try_read().map_err(|_| io::Error::other("its pod is stopping"))?;
        if let Some(mount) = mount_table::at(&staging.path)? {
            // The role `node` may have restarted before it received the response to the same order.
            let known = self.holder.at(&staging.path).filter(|known| known.device == mount.device);
            return known.ok_or_else(|| io::Error::other("the staging path is in use"));
        }
        self.release(&staging.path).await;
        let socket = self.holder.mount_socket(&staging.path);
        // The process of an earlier mount may still listen there, if it serves a file that is open.
        durable_file::remove(&socket).map_err(io::Error::other)?;
        let (mut child, pid) = self.launcher.start(&staging, &socket, Start::Mount)?;
        let outcome = tokio::select! {
            served = timeout(MOUNT_TIMEOUT, served_by(&socket, pid)) => served.map_err(|_| "timed out".to_owned()),
            status = child.wait() => Err(format!("failed ({})", status?)),
        };
        let held = outcome.map_err(|how| {
            // The process may have exited already.
            let _ = child.start_kill();
            io::Error::other(format!("cairn-mount {how}; the log of the mounts pod on this node has the reason"))
        })?;
        let mount = mount_table::at(&staging.path)?.ok_or_else(|| io::Error::other("the new mount has vanished"))?;
        tracing::info!(volume = staging.id, pid, path = %staging.path.display(), "mounted a volume");
        Ok(self.supervise_with(|| self.holder.hold(staging, mount.device, held, None), Some(pid)))
    }

    /// Ends the process of a volume that is no longer mounted at its path.
    async fn release(&self, path: &Path) {
        let known = self.children.lock().get(path).map(|(volume, _)| volume.clone());
        let Some(volume) = known else { return };
        // The kernel keeps the file system while a file is open, or while another namespace has a copy of the mount.
        if timeout(UNMOUNT_GRACE, volume.ended()).await.is_err() {
            self.terminate(&volume).await;
        }
    }

    /// Makes a volume's process unmount, store its data and exit.
    pub(super) async fn terminate(&self, volume: &Volume) {
        if self.signal(volume, Signal::TERM) && timeout(EXIT_TIMEOUT, volume.ended()).await.is_err() {
            tracing::error!(volume = volume.staging.id, "killing a mount process that does not exit");
            self.signal(volume, Signal::KILL);
        }
        volume.end();
    }

    fn signal(&self, volume: &Volume, signal: Signal) -> bool {
        let child = self.own_child(volume).and_then(|pid| Pid::from_raw(pid as i32));
        child.is_some_and(|pid| kill_process(pid, signal).is_ok())
    }

    async fn keep_served(self: Arc<Self>, volume: Arc<Volume>, mut child: Option<u32>) {
        let (mut delay, mut is_active) = (RETRY_DELAYS.0, self.is_active.subscribe());
        // The descriptors of the mount, while this process tries to start a successor for a process that has died.
        let mut unserved = None;
        loop {
            let own = child.map(Client::Serving);
            let client = volume.wait_until(|client| client != Client::Unknown && Some(client) != own).await;
            if client == Client::Ended {
                break;
            }
            unserved = None;
            if !*is_active.borrow_and_update() {
                tokio::select! {
                    _ = is_active.changed() => {}
                    () = volume.ended() => {}
                }
                continue;
            }
            if client == Client::Missing {
                unserved = volume.descriptors().ok();
            }
            match self.start_successor(&volume, client).await {
                Ok(pid) => {
                    (child, delay) = (Some(pid), RETRY_DELAYS.0);
                    unserved = unserved.filter(|_| volume.client() == Client::Ended);
                }
                Err(error) => {
                    tracing::warn!(volume = volume.staging.id, %error, "a new mount process has not taken over");
                    sleep(delay).await;
                    delay = (2 * delay).min(RETRY_DELAYS.1);
                }
            }
        }
        self.children.lock().retain(|_, (known, _)| !Arc::ptr_eq(known, &volume));
        let Some(held) = unserved else { return };
        let saving =
            async { self.launcher.start(&volume.staging, &volume.socket, Start::SaveChanges(held))?.0.wait().await };
        if let Err(error) = saving.await {
            tracing::error!(volume = volume.staging.id, %error, "cannot save the volume's buffered changes");
        }
    }

    /// Starts a process, and waits until it serves the volume.
    async fn start_successor(&self, volume: &Volume, client: Client) -> io::Result<u32> {
        let start = if client == Client::Missing { Start::Resume(volume.descriptors()?) } else { Start::TakeOver };
        let (mut child, pid) = self.launcher.start(&volume.staging, &volume.socket, start)?;
        if let Some((_, newest)) = self.children.lock().get_mut(&volume.staging.path) {
            *newest = Some(pid);
        }
        let client = tokio::select! {
            client = volume.wait_until(|client| client == Client::Serving(pid)) => client,
            status = child.wait() => return Err(io::Error::other(format!("cairn-mount failed ({})", status?))),
        };
        if client == Client::Ended {
            child.start_kill()?;
        } else {
            tracing::info!(volume = volume.staging.id, pid, "a new mount process has taken over");
        }
        Ok(pid)
    }
}

/// Waits until a process serves at a socket, and returns the descriptors of its mount.
async fn served_by(socket: &Path, pid: u32) -> HeldMount {
    loop {
        match mount_control::watch(socket).await {
            Ok((held, watch)) if watch.pid() == pid => return held,
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}
