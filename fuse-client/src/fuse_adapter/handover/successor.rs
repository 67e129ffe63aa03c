//! Takes a mount over, either from a client that is running, or from the descriptors that a holder has kept.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::session_recovery::{KernelLeftovers, has_abandoned_changes, save_abandoned_changes};
use cairn_client::handover::{Journal, Record};
use cairn_client::lifecycle::startup::{Connector, StartError};
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::SnapshotTree;
use cairn_runtime::held_mount::{HeldMount, SUCCESSOR_TIMEOUT};
use cairn_runtime::mount_control::{self, Channel, Request};

use super::memory_files::{Description, MemoryFiles};
use super::steps::{confirm, confirmed, refuse};
use super::transferable::Transferable;
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::kernel::{CACHES_EXPIRE_WITHIN, Kernel};
use crate::fuse_adapter::locking::lock_queue::WaitingLock;
use crate::fuse_adapter::mounting::mount::{Mounted, adopt};

/// The name of the other client in errors.
const PREDECESSOR: &str = "the running client";
/// The timeout for each step of the running client. It is longer than all of that client's own timeouts together.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a successor waits for the exit of a client that has died or suspended the mount.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks of whether that client has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The delay between attempts to open a new session.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The reason why a client could not take a mount over.
#[derive(Debug, thiserror::Error)]
pub enum TakeOverError {
    /// The client could not continue the session or open a new one.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A system call or a step of the handover failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// This client can never serve the mount.
    #[error("{0}")]
    Impossible(String),
}

impl TakeOverError {
    /// Returns whether another attempt would fail in the same way.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Start(error) => error.is_configuration_error(),
            Self::Io(_) => false,
            Self::Impossible(_) => true,
        }
    }
}

fn impossible(reason: impl ToString) -> TakeOverError {
    TakeOverError::Impossible(reason.to_string())
}

/// A mount that this client has checked, but does not serve yet.
struct Offered {
    device: OwnedFd,
    files: MemoryFiles,
    description: Description,
    journal: Arc<Journal>,
}

/// The state in which the previous client has left the mount.
enum Left {
    /// The client has stopped as planned. The record is `None` if this version cannot read it.
    Suspended(Option<Box<Record>>, Vec<WaitingLock>),
    Crashed,
}

/// Takes over the mount at `path`. If the parent process has passed no descriptors, they come from the client that
/// listens at `socket`. `root` is the flag that chose the root of the mount, with its value.
pub async fn take_over(
    connector: &Connector,
    path: &Path,
    root: &str,
    socket: impl FnOnce() -> io::Result<PathBuf>,
) -> Result<(Mounted, Transferable), TakeOverError> {
    if let Some(held) = HeldMount::passed()? {
        let offered = Offered::check(held, root)?;
        let lock = wait_for_lock(&offered.files).await?;
        let left = offered.left_with_holder()?;
        let mounted = offered.serve(connector, path, left, connector.settings().is_hard).await?;
        return Ok((mounted, Transferable { files: offered.files, lock, predecessor: None }));
    }
    let socket = socket()?;
    let mut channel = mount_control::open(&socket, Request::TakeOver).await.map_err(|error| {
        io::Error::other(format!("no client listens at {}: {error}; omit --take-over to mount", socket.display()))
    })?;
    let (offered, left, [listener, lock]) = match negotiate(connector, root, &mut channel).await {
        Ok(agreed) => agreed,
        Err(error) => {
            refuse(&mut channel, &error).await;
            return Err(error);
        }
    };
    // The previous client waits for the result. If this fails, a supervisor starts a successor that waits longer.
    let mounted = offered.serve(connector, path, left, false).await?;
    let predecessor = Some((listener.into(), channel));
    Ok((mounted, Transferable { files: offered.files, lock: lock.into(), predecessor }))
}

/// Saves the buffered changes of a mount that its holder has given up. The parent process has passed the descriptors.
/// Only the journal is read, so the client may have spoken another protocol.
pub async fn save_changes(settings: &MountSettings) -> io::Result<()> {
    let files = passed_files()?;
    let _lock = wait_for_lock(&files).await?;
    let remains = Journal::new(files.journal.try_clone()?).and_then(|journal| journal.remains());
    save_abandoned_changes(&remains.map_err(io::Error::other)?, settings).await;
    Ok(())
}

/// Returns whether the journal of a mount has changes that are not stored. The parent process has passed the
/// descriptors. This takes no lock, because a successor may be waiting for the cluster.
pub fn has_changes() -> io::Result<bool> {
    let files = passed_files()?;
    let remains = Journal::new(files.journal.try_clone()?).and_then(|journal| journal.remains());
    Ok(has_abandoned_changes(&remains.map_err(io::Error::other)?))
}

/// Returns the files of the mount that the parent process has passed, and closes the connection. The calls of
/// applications may be waiting until every copy of it is closed.
fn passed_files() -> io::Result<MemoryFiles> {
    let held = HeldMount::passed()?.ok_or_else(|| io::Error::other("the parent process has passed no mount"))?;
    MemoryFiles::of(held).map(|(_connection, files)| files)
}

/// Waits for the right to serve the mount, which the previous client has until it exits.
async fn wait_for_lock(files: &MemoryFiles) -> io::Result<File> {
    let begun = Instant::now();
    while begun.elapsed() < EXIT_TIMEOUT {
        if let Some(lock) = files.try_lock()? {
            return Ok(lock);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(io::Error::other("another client still serves the mount"))
}

/// Performs the steps after which the running client has given the mount up. If this fails, that client continues.
/// Also returns the client's socket and its right to serve.
async fn negotiate(
    connector: &Connector,
    root: &str,
    channel: &mut Channel,
) -> Result<(Offered, Left, [OwnedFd; 2]), TakeOverError> {
    let mut descriptors = confirmed(channel, PREDECESSOR, STEP_TIMEOUT).await?.into_iter();
    let (Some(listener), Some(lock)) = (descriptors.next(), descriptors.next()) else {
        return Err(impossible("the running client has sent no descriptors"));
    };
    let offered = Offered::check(HeldMount::from_descriptors(descriptors.collect())?, root)?;
    connector.check(&offered.journal).await?;
    confirm(channel).await?;
    // The running client now pauses the mount and writes the suspension.
    confirmed(channel, PREDECESSOR, STEP_TIMEOUT).await?;
    let suspension = offered.files.suspension()?.ok_or_else(|| impossible("the record of the mount is incomplete"))?;
    let record = Record::decode(&suspension.session).map_err(impossible)?;
    confirm(channel).await?;
    // The running client may have stopped waiting for that confirmation, so it has the last word.
    confirmed(channel, PREDECESSOR, STEP_TIMEOUT).await?;
    Ok((offered, Left::Suspended(Some(Box::new(record)), suspension.waiting_locks), [listener, lock]))
}

impl Offered {
    fn check(held: HeldMount, root: &str) -> Result<Self, TakeOverError> {
        if !held.is_connected() {
            return Err(impossible("the file system has been unmounted; mount it again"));
        }
        let (device, files) = MemoryFiles::of(held).map_err(impossible)?;
        let description = files.description().map_err(impossible)?;
        description.agreement.check().map_err(impossible)?;
        if description.root != root {
            let mounted = &description.root;
            return Err(impossible(format!(
                "the mount has `{mounted}`, not `{root}`; start the client with the former"
            )));
        }
        let journal = Journal::new(files.journal.try_clone()?).map_err(impossible)?;
        Ok(Self { device, files, description, journal })
    }

    fn left_with_holder(&self) -> Result<Left, TakeOverError> {
        match self.files.suspension()? {
            Some(suspension) => {
                let record = Record::decode(&suspension.session)
                    .inspect_err(|error| tracing::warn!(%error, "cannot read the record of the previous session"));
                Ok(Left::Suspended(record.ok().map(Box::new), suspension.waiting_locks))
            }
            None if self.description.agreement.resends() => Ok(Left::Crashed),
            None => {
                Err(impossible("a mount survives a crash of its client only on Linux 6.9 or later; mount it again"))
            }
        }
    }

    /// Starts serving the mount. No other process serves it any more. With `waits`, this outlasts any outage.
    async fn serve(
        &self,
        connector: &Connector,
        path: &Path,
        left: Left,
        waits: bool,
    ) -> Result<Mounted, TakeOverError> {
        self.files.clear_suspension()?;
        let (record, waiting_locks, has_crashed) = match left {
            Left::Suspended(record, waiting_locks) => (record, waiting_locks, false),
            Left::Crashed => {
                // The leases of the dead client cover what the kernel has cached. A new session ends those leases.
                tokio::time::sleep(CACHES_EXPIRE_WITHIN).await;
                (None, Vec::new(), true)
            }
        };
        let (kernel, snapshots) = (Arc::new(Kernel::new(connector.settings().rates)), Arc::<SnapshotTree>::default());
        let starting = self.start_core(connector, record, &kernel, &snapshots);
        let started = if waits { Ok(starting.await) } else { tokio::time::timeout(SUCCESSOR_TIMEOUT, starting).await };
        let (core, leftovers) = started.map_err(|_| {
            io::Error::other("the cluster has not granted a session in time; check it with 'cairnctl status'")
        })??;
        let mut adapter = FuseAdapter::new(core.clone(), tokio::runtime::Handle::current());
        (adapter.kernel, adapter.snapshots) = (kernel, snapshots);
        self.files.attach_threads(&mut adapter)?;
        adapter.watch_writes(&self.journal);
        let lock_queue = adapter.lock_queue.clone();
        let Description { agreement, device, .. } = self.description.clone();
        let mounted = adopt(adapter, path, self.device.as_fd(), agreement, device, has_crashed)?;
        cairn_runtime::task::spawn(async move { core.drop_leftovers(leftovers).await });
        waiting_locks.into_iter().for_each(|waiting| lock_queue.begin_again(waiting));
        Ok(mounted)
    }

    /// Continues the session if that is possible, and otherwise opens a new one.
    async fn start_core(
        &self,
        connector: &Connector,
        record: Option<Box<Record>>,
        kernel: &Arc<Kernel>,
        snapshots: &SnapshotTree,
    ) -> Result<(Arc<Filesystem>, KernelLeftovers), StartError> {
        if let Some(record) = record {
            match connector.resume(*record, &self.journal, kernel.clone(), snapshots).await {
                Ok(resumed) => return Ok(resumed),
                Err(error) => tracing::warn!(%error, "cannot continue the previous session; opening a new one"),
            }
        }
        let mut answered_since = Instant::now();
        loop {
            match connector.recover(&self.journal, kernel.clone(), snapshots).await {
                Err(error) if !error.is_configuration_error() => {
                    if error.is_timeout() {
                        answered_since = Instant::now();
                    } else if answered_since.elapsed() >= SUCCESSOR_TIMEOUT {
                        return Err(error);
                    }
                    tracing::error!(%error, "no new session yet; all calls wait until the client has opened one");
                }
                result => return result,
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
