//! Mounts and unmounts the file system, and reports why a mount has ended. This module also sets the kernel's
//! read-ahead size, because the fuser library cannot set it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_client::lifecycle::serving::Serving;
use cairn_client::snapshots::SnapshotTree;
use cairn_runtime::mount_table;
use cairn_runtime::service_notify::Probe;
use fuser::{BackgroundSession, Session};

use super::abilities::Agreement;
use super::readers::thread_count;
use super::{mount_call, mount_point};
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::kernel::Kernel;
use crate::fuse_adapter::caches::notifier::Notifier;
use crate::fuse_adapter::caches::overdue_pages::drop_overdue_pages;
use crate::fuse_adapter::guarded::Guarded;
use crate::fuse_adapter::handover::adoption;
use crate::fuse_adapter::handover::pause::{Pause, Traffic};
use crate::fuse_adapter::traffic::rate_limits::Resource;
use crate::mount_helper::unmount::with_fusermount;

/// During a forced unmount, the maximum time between the abort of the FUSE connection and the removal of the mount.
const FORCED_UNMOUNT: Duration = Duration::from_secs(1);

/// An active mount.
pub struct Mounted {
    session: Option<BackgroundSession>,
    ended: Arc<AtomicBool>,
    traffic: Traffic,
    path: PathBuf,
    /// The device number, or `None` if the file system was unmounted before the client could read the number.
    device: Option<String>,
    /// Whether another process has mounted the file system.
    is_adopted: bool,
    serving: Arc<Serving>,
    /// A duplicate of the descriptor from which the requests are read.
    pub(crate) connection: OwnedFd,
    pub(crate) kernel: Arc<Kernel>,
    pub(crate) snapshots: Arc<SnapshotTree>,
    /// The background tasks, which end when this value is dropped.
    _tasks: tokio::task::JoinSet<()>,
}

/// Mounts the file system on an empty directory. Only a mount that `is_transferable` can be handed over.
pub fn mount(adapter: FuseAdapter, path: &Path, is_transferable: bool) -> io::Result<Mounted> {
    let (filesystem, path) = (adapter.core(), path.canonicalize()?);
    let settings = filesystem.settings();
    // The kernel caches nothing until requests are served.
    filesystem.set_kernel(adapter.kernel.clone());
    serve(adapter, &path, false, |adapter| {
        let config = mount_call::config(settings, is_transferable);
        let session = mount_call::mount(adapter, &path, settings, config).map_err(mount_point::explained)?;
        Ok((session, mount_table::at(&path)?.map(|entry| entry.device)))
    })
}

/// Starts serving the existing mount at a canonical path, which has this connection and this device number.
pub(crate) fn adopt(
    mut adapter: FuseAdapter,
    path: &Path,
    connection: BorrowedFd<'_>,
    agreement: Agreement,
    device: Option<String>,
    has_crashed: bool,
) -> io::Result<Mounted> {
    let config = mount_call::config(adapter.core().settings(), true);
    (adapter.maps_ids, adapter.refuses_handles) = (agreement.maps_ids(), false);
    adapter.kernel.adopted();
    adapter.lock_queue.is_adopted.store(true, Ordering::Relaxed);
    let connect = |adapter| Ok((adoption::adopt(adapter, connection, agreement, config)?, device));
    Ok(Mounted { is_adopted: true, ..serve(adapter, path, has_crashed, connect)? })
}

/// Starts serving the session that `connect` creates. `connect` also returns the device number of the mount.
/// `has_crashed` says whether a previous client has died with unanswered requests.
fn serve(
    adapter: FuseAdapter,
    path: &Path,
    has_crashed: bool,
    connect: impl FnOnce(Guarded) -> io::Result<(Session<Guarded>, Option<String>)>,
) -> io::Result<Mounted> {
    let (serving, snapshots) = (adapter.serving.clone(), adapter.snapshots.clone());
    let (kernel, ended) = (adapter.kernel.clone(), adapter.ended.clone());
    let (in_flight, lock_queue) = (adapter.in_flight.clone(), adapter.lock_queue.clone());
    adapter.unmount_guard.mounted(path.to_owned());
    let (runtime, mut tasks) = (adapter.runtime.clone(), tokio::task::JoinSet::new());
    let adapter = Guarded::new(adapter);
    let traffic = Traffic { readers: adapter.readers.clone(), in_flight, lock_queue };
    let (session, device) = connect(adapter)?;
    // A file keeps the read-ahead with which it was opened, so this must precede the first response.
    if let Some(device) = &device {
        kernel.device.get_or_init(|| device.clone());
        set_read_ahead(device, serving.core().settings().kernel_read_ahead_kib);
    }
    let connection = session.as_fd().try_clone_to_owned()?;
    // Requests are served only after `spawn` below.
    kernel.mounted(Notifier::new(&session)?, path.to_owned());
    kernel.releases.mounted(connection.try_clone()?, traffic.readers.clone());
    traffic.lock_queue.mounted(connection.try_clone()?);
    tasks.spawn_on(
        crate::fuse_adapter::snapshots::snapshot_entries::drop_when_tags_run_low(snapshots.clone(), kernel.clone()),
        &runtime,
    );
    let caches = kernel.clone();
    // A handover must not begin while a notification waits for a request.
    tasks.spawn_on(drop_overdue_pages(serving.clone(), move || caches.may_cache_attributes()), &runtime);
    tracing::info!(fuse_threads = thread_count(), "limits chosen for the kernel's requests");
    if kernel.limits.is_some() {
        let rates = serving.core().settings().rates;
        tracing::info!(rates.read_bytes, rates.write_bytes, rates.operations, "rate limits per second; 0 means none");
    }
    // This must precede the first read, and should be close to it. Before Linux 6.12.96, 6.18.39 and 7.1.4, the kernel
    // uses freed memory if the caller of an interrupted request is killed in between.
    if has_crashed {
        session.notifier().resend()?;
    }
    let (session, path) = (Some(session.spawn()?), path.to_owned());
    Ok(Mounted {
        session,
        ended,
        traffic,
        path,
        device,
        is_adopted: false,
        serving,
        connection,
        kernel,
        snapshots,
        _tasks: tasks,
    })
}

fn join(session: BackgroundSession) {
    if let Err(error) = session.join() {
        tracing::warn!(%error, "the FUSE session ended with an error");
    }
}

/// Sets the kernel's read-ahead unless it is right already. Only root may do that.
fn set_read_ahead(device: &str, kib: u32) {
    let (path, wanted) = (format!("/sys/class/bdi/{device}/read_ahead_kb"), kib.to_string());
    if !std::fs::read_to_string(&path).is_ok_and(|present| present.trim() == wanted)
        && let Err(error) = std::fs::write(&path, wanted)
    {
        tracing::warn!(%error, path, "cannot set the kernel's read-ahead; the kernel's default applies");
    }
}

impl Mounted {
    /// Returns the device number as `MAJOR:MINOR`, unless the file system was unmounted immediately.
    pub fn device(&self) -> Option<&str> {
        self.device.as_deref()
    }

    /// Returns the object that holds the current `Filesystem`.
    pub fn serving(&self) -> &Arc<Serving> {
        &self.serving
    }

    /// Returns the result of FUSE_INIT.
    pub(crate) fn agreement(&self) -> Agreement {
        self.kernel.agreement.get().copied().unwrap_or_default()
    }

    /// Stops reading requests, and waits until those in progress have finished.
    pub(crate) async fn pause(&self) -> io::Result<Pause> {
        if !self.is_at_its_path() {
            let path = self.path.display();
            return Err(io::Error::other(format!("the mount was detached from {path}, or another mount hides it")));
        }
        let _exemption = self.kernel.exempt(Resource::Mount);
        self.traffic.pause(self.path.clone(), self.connection.as_fd()).await
    }

    /// Leaves the mount in place for another process.
    pub fn leave(mut self) {
        // The FUSE session is deliberately leaked, because dropping it would unmount the file system.
        let _kept = self.session.take().map(std::mem::ManuallyDrop::new);
    }

    /// Returns whether the mount has ended or cannot continue. [`Self::exit_reason`] gives the reason.
    pub fn has_ended(&self) -> bool {
        self.is_over() || self.traffic.readers.has_lost_thread()
    }

    fn is_over(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Returns why the mount ended, for a mount that the client did not unmount itself. `Ok` means that another process
    /// unmounted the file system. After an error, the mount stays in place and every call on it fails. If the mount
    /// were removed, applications would write into the underlying directory.
    pub fn exit_reason(mut self) -> Result<(), String> {
        if !self.is_over() {
            self.abandon();
            return Err("a thread that handles FUSE requests has exited".to_owned());
        }
        if let Some(session) = self.session.take() {
            session.join().map_err(|error| format!("cannot read FUSE requests from /dev/fuse: {error}"))?;
        }
        let begun = Instant::now();
        while self.is_at_its_path() {
            if begun.elapsed() >= FORCED_UNMOUNT {
                return Err("the FUSE connection was aborted, but the file system was not unmounted".to_owned());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Returns whether the path still leads to this mount.
    fn is_at_its_path(&self) -> bool {
        let top = mount_table::at(&self.path).ok().flatten();
        top.is_some_and(|entry| Some(entry.device) == self.device)
    }

    /// Returns a function that makes all later requests fail. Applications can keep using their open files after a
    /// mount is detached. Their writes must fail after the client's last flush, because the client will never store
    /// those writes.
    pub fn request_stopper(&self) -> impl FnOnce() + Send + use<> {
        let (readers, limits) = (self.traffic.readers.clone(), self.kernel.limits.clone());
        move || {
            readers.dismiss();
            if let Some(limits) = limits {
                limits.dismiss();
            }
        }
    }

    /// Makes every call fail from now on. The mount stays in place, even after this process exits.
    fn abandon(self) {
        self.traffic.readers.dismiss();
        self.leave();
    }

    /// Returns a health probe that checks that the FUSE threads are not stuck.
    pub fn probe(&self) -> Probe {
        let readers = self.traffic.readers.clone();
        Probe::new("FUSE requests", move || {
            let readers = readers.clone();
            async move { readers.answer().await }
        })
    }

    /// Unmounts the file system within a few seconds, even if applications are using it. Later calls by those
    /// applications fail.
    pub fn unmount(mut self) {
        if !self.is_over() && !self.is_at_its_path() {
            // This mount was detached, or another file system was mounted over it. The client must not unmount the
            // path, because that would remove the file system that is now there.
            return self.abandon();
        }
        let Some(session) = self.session.take() else { return };
        if self.is_over() {
            return join(session);
        }
        let plain = rustix::mount::unmount(&self.path, rustix::mount::UnmountFlags::empty());
        if let Err(error) = plain {
            if error == rustix::io::Errno::BUSY {
                tracing::warn!(path = %self.path.display(), "the mount is still in use; detaching it instead");
            }
            let lazy = rustix::mount::unmount(&self.path, rustix::mount::UnmountFlags::DETACH);
            if lazy.is_err() {
                // The client is not root. Dropping the session makes fuser call fusermount.
                drop(session);
                // fuser does not do so for a mount that it has not made.
                if self.is_adopted
                    && let Err(error) = with_fusermount(&self.path, true)
                {
                    tracing::warn!(error, "cannot unmount the file system");
                }
                return;
            }
        }
        let begun = Instant::now();
        while !self.is_over() && begun.elapsed() < Duration::from_millis(500) {
            std::thread::sleep(Duration::from_millis(5));
        }
        if self.is_over() {
            join(session);
        } else {
            // The FUSE session's threads are blocked in the kernel, and end when this process exits.
            let _kept = std::mem::ManuallyDrop::new(session);
        }
    }
}
