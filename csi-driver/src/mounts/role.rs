//! The start and the end of the role `mounts`. The process that owns the role's socket is the active one. A newer
//! process replaces the socket, and an older one takes it back if the newer one dies.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cairn_runtime::mount_control;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::launcher::Launcher;
use super::supervisor::Supervisor;
use crate::arguments::HolderRole;
use crate::error::Error;
use crate::holding::peer::{self, FETCH_INTERVAL};
use crate::holding::{Client, Holder};
use crate::socket::SocketFile;

/// The interval at which a stopping process checks whether it may exit.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Role {
    supervisor: Arc<Supervisor>,
    own_socket: PathBuf,
    node_socket: PathBuf,
    /// This process's socket, and the task that serves it.
    listening: Mutex<Option<(SocketFile, JoinHandle<()>)>>,
}

/// Runs the role until `stop` completes and the volumes are safe. `linger` is how long a stopping process waits for a
/// newer one before it leaves the mounts to the role `node`.
pub(crate) async fn run(
    holder: Arc<Holder>,
    (state, config): (&Path, PathBuf),
    linger: Duration,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let role = Role {
        supervisor: Supervisor::new(holder.clone(), Launcher::new(state, config)),
        own_socket: Holder::role_socket(state, HolderRole::Mounts),
        node_socket: Holder::role_socket(state, HolderRole::Node),
        listening: Mutex::new(None),
    };
    peer::fetch(&holder, &role.own_socket).await;
    role.listen()?;
    let stopping = async {
        stop.await;
        if timeout(holder.timeout, role.leave(linger)).await.is_err() {
            role.give_up().await;
        }
    };
    tokio::select! {
        result = role.maintain() => result,
        () = stopping => Ok(()),
    }
}

impl Role {
    fn listen(&self) -> Result<(), Error> {
        let ((file, listener), supervisor) = (SocketFile::listen(&self.own_socket)?, self.supervisor.clone());
        let serving = peer::serve(supervisor.holder.clone(), listener, move |order| supervisor.clone().perform(order));
        if let Some((_, earlier)) = self.listening.lock().replace((file, tokio::spawn(serving))) {
            earlier.abort();
        }
        Ok(())
    }

    fn owns_socket(&self) -> bool {
        self.listening.lock().as_ref().is_some_and(|(file, _)| file.is_current())
    }

    async fn maintain(&self) -> Result<(), Error> {
        let (supervisor, holder) = (&self.supervisor, &self.supervisor.holder);
        loop {
            if !self.owns_socket() && UnixStream::connect(&self.own_socket).await.is_err() {
                tracing::warn!("the newer process of this role has ended; taking the volumes back");
                self.listen()?;
            }
            let is_active = self.owns_socket() && !holder.is_leaving.load(SeqCst);
            supervisor.is_active.send_replace(is_active);
            supervisor.supervise_all();
            if is_active {
                peer::fetch(holder, &self.node_socket).await;
                supervisor.supervise_all();
                let serves_all = holder.all().iter().all(|volume| supervisor.own_child(volume).is_some());
                if serves_all && !holder.is_ready.swap(true, SeqCst) {
                    tracing::info!(volumes = holder.all().len(), "serving all volumes");
                }
            }
            let is_starting = !holder.is_ready.load(SeqCst);
            sleep(if is_starting { POLL_INTERVAL } else { FETCH_INTERVAL }).await;
        }
    }

    /// Waits until no volume depends on this process.
    async fn leave(&self, linger: Duration) {
        let (supervisor, holder, begun) = (&self.supervisor, &self.supervisor.holder, Instant::now());
        let _no_new_volumes = supervisor.admission.write().await;
        while !holder.all().is_empty() {
            if !self.owns_socket() {
                let has_child = holder.all().iter().any(|volume| supervisor.own_child(volume).is_some());
                if !has_child && peer::can_rely_on(holder, &self.own_socket).await {
                    return tracing::info!("the newer process has taken over all volumes");
                }
            } else if begun.elapsed() >= linger && self.leave_to(&self.node_socket).await {
                return tracing::info!("left the mounts to the role `node`");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Suspends the mount processes if another process holds their descriptors. Returns whether none is left.
    async fn leave_to(&self, other: &Path) -> bool {
        let (supervisor, holder) = (&self.supervisor, &self.supervisor.holder);
        holder.is_leaving.store(true, SeqCst);
        supervisor.is_active.send_replace(false);
        let has_left = peer::can_rely_on(holder, other).await && self.suspend_children().await;
        holder.is_leaving.store(has_left, SeqCst);
        has_left
    }

    async fn suspend_children(&self) -> bool {
        let volumes = self.supervisor.holder.all();
        let suspensions = volumes.iter().map(|volume| async move {
            // A holder that has just received a volume does not know its process yet.
            volume.wait_until(|client| client != Client::Unknown).await;
            if self.supervisor.own_child(volume).is_none() {
                return true;
            }
            let outcome = mount_control::suspend(&volume.socket).await;
            outcome.inspect_err(|error| tracing::warn!(volume = volume.staging.id, %error, "cannot suspend")).is_ok()
        });
        join_all(suspensions).await.into_iter().all(|is_suspended| is_suspended)
    }

    /// Ends the wait for a successor. If no other process holds the descriptors, the volumes are unmounted, so that
    /// their buffered data is stored.
    async fn give_up(&self) {
        let (supervisor, holder) = (&self.supervisor, &self.supervisor.holder);
        holder.is_leaving.store(true, SeqCst);
        supervisor.is_active.send_replace(false);
        for other in [&self.node_socket, &self.own_socket] {
            if peer::can_rely_on(holder, other).await {
                if !self.suspend_children().await {
                    tracing::error!("some mounts could not be suspended; they continue as after a crash");
                }
                return;
            }
        }
        tracing::error!("no other process holds the mounts; unmounting them");
        join_all(holder.all().iter().map(|volume| supervisor.terminate(volume))).await;
    }
}
