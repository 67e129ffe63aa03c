//! Makes sure that a child of this process serves every staged volume.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::backoff::Backoff;
use cairn_runtime::durable_file;
use cairn_runtime::supervision::{self, ClientProcess, TAKE_OVER};
use parking_lot::Mutex;
use rustix::process::Signal;
use tokio::sync::{RwLock, watch};
use tokio::time::{sleep, timeout};

use super::launcher::Launcher;
use crate::holding::peer::Order;
use crate::holding::{Client, Holder, Staging, Volume, mount_table};
use crate::pending::Pending;

/// The interval at which a new mount process is asked whether it serves.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a new mount may take. The process itself gives up after 30 s without a session.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// The delays after a successor has failed.
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How long the process of an unmounted volume may take to notice the unmount.
const UNMOUNT_GRACE: Duration = Duration::from_secs(2);
/// How long a process may take to store its data and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a successor that is still starting gets to finish, once its mount has ended or this process must stop.
pub(super) const SUCCESSOR_GRACE: Duration = Duration::from_secs(5);
/// How long a process without the role waits before it replaces a dead mount process. The successor of a bad release
/// could otherwise get the right to serve the mount first, and then hang.
const RESCUE_DELAY: Duration = Duration::from_secs(2);

/// What this process is responsible for. Several processes of the role can run at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Duties {
    /// Whether it has the role's socket.
    pub(super) has_role: bool,
    /// Whether it replaces the running mount processes of others.
    pub(super) takes_over: bool,
    /// Whether it is about to exit, so that it starts no mount process.
    pub(super) is_leaving: bool,
}

impl Duties {
    /// Returns the time after which this process starts a successor for a volume that no child of it serves.
    fn delay(self, client: Client) -> Option<Duration> {
        match client {
            _ if self.is_leaving => None,
            Client::Missing => Some(if self.has_role { Duration::ZERO } else { RESCUE_DELAY }),
            _ => self.takes_over.then_some(Duration::ZERO),
        }
    }
}

/// A volume, and the newest process that was started for it.
type Supervised = (Arc<Volume>, Option<u32>);

pub(super) struct Supervisor {
    pub(super) holder: Arc<Holder>,
    pub(super) launcher: Launcher,
    pub(super) duties: watch::Sender<Duties>,
    /// Each order to stage a volume holds a read lock. A stopping process takes the write lock.
    pub(super) admission: RwLock<()>,
    pending: Pending,
    /// The supervised volumes by mount point.
    children: Mutex<HashMap<PathBuf, Supervised>>,
}

impl Supervisor {
    pub(super) fn new(holder: Arc<Holder>, launcher: Launcher) -> Arc<Self> {
        let (duties, admission, pending, children) = Default::default();
        let supervisor = Self { holder, launcher, duties, admission, pending, children };
        let (launcher, duties) = (supervisor.launcher.clone(), supervisor.duties.subscribe());
        supervisor.holder.on_abandoned(move |volume, held| {
            let (launcher, has_role) = (launcher.clone(), duties.borrow().has_role);
            async move {
                if has_role {
                    launcher.save_changes(volume, held).await;
                }
            }
        });
        Arc::new(supervisor)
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
            cairn_runtime::task::spawn(self.clone().keep_served(volume.clone(), child));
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
        let mut child = ClientProcess::spawn(self.launcher.command(&staging, &socket, None), None)?;
        let pid = child.pid();
        let outcome = match timeout(MOUNT_TIMEOUT, child.until_serving(POLL_INTERVAL, || Some(socket.clone()))).await {
            Ok(served) => served?.map_err(|status| format!("failed ({status})")),
            Err(_) => Err("timed out".to_owned()),
        };
        let (_, held, _) = outcome.map_err(|how| {
            // The process may have exited already.
            let _ = child.kill();
            io::Error::other(format!("cairn-mount {how}; the log of the mounts pod on this node has the reason"))
        })?;
        let mount = mount_table::at(&staging.path)?.ok_or_else(|| io::Error::other("the new mount has vanished"))?;
        tracing::info!(volume = staging.id, pid, path = %staging.path.display(), "mounted a volume");
        Ok(self.supervise_with(|| self.holder.hold_mount(staging, mount.device, held, None), Some(pid)))
    }

    /// Ends the processes of a volume that is no longer mounted at its path.
    async fn release(&self, path: &Path) {
        let known = self.children.lock().get(path).map(|(volume, _)| volume.clone());
        let Some(volume) = known else { return };
        // The kernel keeps the file system while a file is open, or while another namespace has a copy of the mount.
        if timeout(UNMOUNT_GRACE, volume.ended()).await.is_err() {
            self.terminate(&volume).await;
        }
        if timeout(EXIT_TIMEOUT, volume.settled()).await.is_err() {
            tracing::warn!(volume = volume.staging.id, "the changes of an unmounted volume are still being saved");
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
        self.own_child(volume).is_some_and(|pid| supervision::signal(pid, signal))
    }

    async fn keep_served(self: Arc<Self>, volume: Arc<Volume>, mut child: Option<u32>) {
        let (mut delays, mut duties) = (RETRY_DELAYS, self.duties.subscribe());
        loop {
            let own = child.map(Client::Serving);
            let client = volume.wait_until(|client| client != Client::Unknown && Some(client) != own).await;
            if client == Client::Ended {
                break;
            }
            let delay = duties.borrow_and_update().delay(client);
            if delay != Some(Duration::ZERO) {
                tokio::select! {
                    biased;
                    _ = duties.changed() => continue,
                    _ = volume.wait_until(|now| now != client) => continue,
                    () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
                }
            }
            let starting = volume.starting.lock().await;
            // A task that has waited for this lock relies on no successor starting afterwards without a reason.
            if volume.client() != client || duties.borrow().delay(client).is_none() {
                continue;
            }
            let outcome = self.start_successor(&volume, client).await;
            drop(starting);
            match outcome {
                Ok(pid) => (child, delays) = (Some(pid), RETRY_DELAYS),
                Err(error) => {
                    tracing::warn!(volume = volume.staging.id, %error, "a new mount process has not taken over");
                    sleep(delays.next_delay()).await;
                }
            }
        }
        volume.settled().await;
        self.children.lock().retain(|_, (known, _)| !Arc::ptr_eq(known, &volume));
    }

    /// Starts a process, and waits until it serves the volume or has exited.
    async fn start_successor(&self, volume: &Volume, client: Client) -> io::Result<u32> {
        let command = self.launcher.command(&volume.staging, &volume.socket, Some(TAKE_OVER));
        let held = (client == Client::Missing).then(|| volume.descriptors()).transpose()?;
        let mut child = ClientProcess::spawn(command, held.as_ref())?;
        drop(held);
        let pid = child.pid();
        if let Some((_, newest)) = self.children.lock().get_mut(&volume.staging.path) {
            *newest = Some(pid);
        }
        let client = child.until(volume.wait_until(|client| client == Client::Serving(pid))).await?;
        let client = client.map_err(|status| io::Error::other(format!("cairn-mount failed ({status})")))?;
        if client == Client::Ended {
            // The process may have served the mount before the holder noticed it. It must then close its session, or
            // other clients would have to wait for its leases.
            if child.until(sleep(SUCCESSOR_GRACE)).await?.is_ok() {
                child.kill()?;
                // A thread that hangs in the kernel can delay the exit without a limit.
                let _ = child.until(sleep(SUCCESSOR_GRACE)).await?;
            }
        } else {
            tracing::info!(volume = volume.staging.id, pid, "a new mount process has taken over");
        }
        Ok(pid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_with_the_role_is_the_first_to_replace_a_dead_client() {
        let delays = |has_role, takes_over, is_leaving| {
            [Client::Missing, Client::Serving(7)]
                .map(|client| Duties { has_role, takes_over, is_leaving }.delay(client))
        };
        let (now, later) = (Some(Duration::ZERO), Some(RESCUE_DELAY));
        assert_eq!([delays(true, true, false), delays(true, false, false)], [[now, now], [now, None]]);
        assert_eq!([delays(false, true, false), delays(false, false, false)], [[later, now], [later, None]]);
        assert_eq!(delays(true, true, true), [None, None]);
    }
}
