//! The start and the end of the role `mounts`. A new process takes the volumes over, and gets the role's socket only
//! once it serves all of them. Until then the older process stays ready, mounts new volumes and replaces dead clients.
//! A process takes a socket back if the process that has replaced it dies.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cairn_runtime::mount_control;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::launcher::Launcher;
use super::supervisor::{Duties, SUCCESSOR_GRACE, Supervisor};
use crate::arguments::HolderRole;
use crate::error::Error;
use crate::holding::peer::{self, FETCH_INTERVAL};
use crate::holding::{Client, Holder};
use crate::socket::SocketFile;

/// The interval at which a process checks whether it is ready, or whether it may exit.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after `cairn-mount` has failed to run.
const CHECK_DELAY: Duration = Duration::from_secs(2);

/// A socket that passes from one process of the role to another.
struct SharedSocket {
    path: PathBuf,
    /// This process's socket, and the task that serves it.
    listening: Mutex<Option<(SocketFile, JoinHandle<()>)>>,
}

impl SharedSocket {
    fn at(path: PathBuf) -> Self {
        Self { path, listening: Mutex::new(None) }
    }

    fn is_own(&self) -> bool {
        self.listening.lock().as_ref().is_some_and(|(file, _)| file.is_current())
    }

    fn take(&self, supervisor: &Arc<Supervisor>) -> Result<(), Error> {
        if self.is_own() {
            return Ok(());
        }
        let ((file, listener), supervisor) = (SocketFile::listen(&self.path)?, supervisor.clone());
        let serving = peer::serve(supervisor.holder.clone(), listener, move |order| supervisor.clone().perform(order));
        if let Some((_, earlier)) = self.listening.lock().replace((file, cairn_runtime::task::spawn(serving))) {
            earlier.abort();
        }
        Ok(())
    }

    async fn take_if_unused(&self, supervisor: &Arc<Supervisor>) -> Result<(), Error> {
        if !self.is_own() && UnixStream::connect(&self.path).await.is_err() {
            tracing::info!(socket = %self.path.display(), "taking a socket at which no other process listens");
            self.take(supervisor)?;
        }
        Ok(())
    }
}

struct Role {
    supervisor: Arc<Supervisor>,
    /// The socket of the process that has the role. The role `node` sends its orders there.
    role_socket: SharedSocket,
    /// The socket of the process that takes the volumes over.
    newest_socket: SharedSocket,
    node_socket: PathBuf,
    /// Whether the process has been told to stop.
    is_stopping: AtomicBool,
}

/// Runs the role until `stop` completes and the volumes are safe. `linger` is how long a stopping process waits for a
/// newer one before it leaves the mounts to the role `node`.
pub(crate) async fn run(
    holder: Arc<Holder>,
    (state, launcher): (&Path, Launcher),
    linger: Duration,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let role = Role {
        supervisor: Supervisor::new(holder.clone(), launcher),
        role_socket: SharedSocket::at(Holder::role_socket(state, HolderRole::Mounts)),
        newest_socket: SharedSocket::at(Holder::newest_socket(state)),
        node_socket: Holder::role_socket(state, HolderRole::Node),
        is_stopping: AtomicBool::new(false),
    };
    role.newest_socket.take(&role.supervisor)?;
    let stopping = async {
        stop.await;
        role.is_stopping.store(true, SeqCst);
        role.update_duties();
        if timeout(holder.timeout, role.leave(linger)).await.is_err() {
            role.give_up().await;
        }
        role.set_leaving(true);
        holder.settled().await;
    };
    tokio::select! {
        result = role.maintain() => result,
        () = stopping => Ok(()),
    }
}

impl Role {
    fn update_duties(&self) -> Duties {
        let (holder, has_role) = (&self.supervisor.holder, self.role_socket.is_own());
        let takes_over = !self.is_stopping.load(SeqCst) && !self.is_superseded();
        let duties = Duties { has_role, takes_over, is_leaving: holder.is_leaving.load(SeqCst) };
        self.supervisor.duties.send_if_modified(|known| std::mem::replace(known, duties) != duties);
        duties
    }

    /// Returns whether a newer process of the role runs. After the death of a third one, this process may have the
    /// socket of the newest although it has lost the role.
    fn is_superseded(&self) -> bool {
        !self.newest_socket.is_own() || (self.supervisor.holder.is_ready.load(SeqCst) && !self.role_socket.is_own())
    }

    fn set_leaving(&self, is_leaving: bool) {
        self.supervisor.holder.is_leaving.store(is_leaving, SeqCst);
        self.update_duties();
    }

    async fn maintain(&self) -> Result<(), Error> {
        let (supervisor, holder) = (&self.supervisor, &self.supervisor.holder);
        loop {
            self.role_socket.take_if_unused(supervisor).await?;
            self.newest_socket.take_if_unused(supervisor).await?;
            let duties = self.update_duties();
            if duties.takes_over && !duties.has_role {
                peer::fetch(holder, &self.role_socket.path).await;
            }
            supervisor.supervise_all();
            if (duties.takes_over || duties.has_role) && !duties.is_leaving {
                peer::fetch(holder, &self.node_socket).await;
                supervisor.supervise_all();
            }
            let is_starting = duties.takes_over && !holder.is_ready.load(SeqCst);
            if is_starting && self.has_proven_itself().await && self.update_duties().takes_over {
                self.role_socket.take(supervisor)?;
                holder.is_ready.store(true, SeqCst);
                self.update_duties();
                tracing::info!(volumes = holder.all().len(), "serving all volumes");
            }
            sleep(if is_starting { POLL_INTERVAL } else { FETCH_INTERVAL }).await;
        }
    }

    /// Returns whether this process serves all volumes. If there are none, its `cairn-mount` must at least run.
    async fn has_proven_itself(&self) -> bool {
        let (supervisor, volumes) = (&self.supervisor, self.supervisor.holder.all());
        if volumes.is_empty()
            && let Err(error) = supervisor.launcher.check().await
        {
            tracing::error!(%error, "this process cannot mount volumes; correct its image, or roll the upgrade back");
            sleep(CHECK_DELAY).await;
            return false;
        }
        volumes.iter().all(|volume| supervisor.own_child(volume).is_some())
    }

    /// Waits until no volume depends on this process.
    async fn leave(&self, linger: Duration) {
        let (supervisor, holder, begun) = (&self.supervisor, &self.supervisor.holder, Instant::now());
        let _no_new_volumes = supervisor.admission.write().await;
        // The end of the container would kill a successor in the middle of its handover, which pods see as a crash.
        let volumes = holder.all();
        if timeout(SUCCESSOR_GRACE, join_all(volumes.iter().map(|volume| volume.started()))).await.is_err() {
            tracing::warn!("no longer waiting for a new mount process to take over");
        }
        while !holder.all().is_empty() {
            let has_child = holder.all().iter().any(|volume| supervisor.own_child(volume).is_some());
            let other = (!self.role_socket.is_own()).then_some(&self.role_socket.path);
            if let Some(other) = other.filter(|_| !has_child)
                && peer::can_rely_on(holder, other).await
            {
                return tracing::info!("another process of this role serves all volumes");
            }
            if begun.elapsed() >= linger && !self.is_superseded() {
                for socket in [&self.node_socket].into_iter().chain(other) {
                    if self.leave_to(socket).await {
                        return tracing::info!(socket = %socket.display(), "left the mounts to another holder");
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Suspends the mount processes if another process holds their descriptors. Returns whether none is left.
    async fn leave_to(&self, other: &Path) -> bool {
        self.set_leaving(true);
        let has_left = peer::can_rely_on(&self.supervisor.holder, other).await && self.suspend_children().await;
        self.set_leaving(has_left);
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
        self.set_leaving(true);
        for other in [&self.node_socket, &self.role_socket.path, &self.newest_socket.path] {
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
