//! Mounts and unmounts, and says why a mount has ended. The kernel's read-ahead is set here, because fuser cannot.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_common::service_notify::Probe;
use fuser::BackgroundSession;

use super::guarded::Guarded;
use super::notifier::Notifier;
use super::readers::Readers;
use super::{FuseAdapter, mount_call, mount_point};
use crate::mount_table;

/// The kernel's read-ahead, in KiB: one block.
const READ_AHEAD_KIB: u32 = 4096;

/// An unmount with force cuts the connection with the kernel so long, at most, before the mount is gone.
const FORCED_UNMOUNT: Duration = Duration::from_secs(1);

/// A mount in force.
pub struct Mounted {
    session: Option<BackgroundSession>,
    ended: Arc<AtomicBool>,
    readers: Arc<Readers>,
    path: PathBuf,
    /// `None`: it was unmounted before anybody could look.
    device: Option<String>,
}

/// Mounts at an empty directory.
pub fn mount(adapter: FuseAdapter, path: &Path) -> io::Result<Mounted> {
    let (filesystem, kernel, ended) = (adapter.core(), adapter.kernel.clone(), adapter.ended.clone());
    let path = path.canonicalize()?;
    adapter.unmount_guard.mounted(path.clone());
    let adapter = Guarded::new(adapter);
    let readers = adapter.readers();
    let session = mount_call::mount(adapter, &path, &filesystem.settings).map_err(mount_point::explained)?;
    // Served only from the next step on: the kernel has nothing cached before this.
    kernel.mounted(Notifier::new(&session)?);
    kernel.releases.mounted(session.as_fd().try_clone_to_owned()?, readers.clone());
    filesystem.set_kernel(kernel);
    let session = session.spawn()?;
    let device = mount_table::find(&path)?.map(|entry| entry.device);
    if let Some(Err(error)) = device.as_deref().map(set_read_ahead) {
        tracing::warn!(%error, "the kernel's read-ahead stays as it is: sequential reads are slower");
    }
    Ok(Mounted { session: Some(session), ended, readers, path, device })
}

impl Mounted {
    /// The number of its device, `MAJOR:MINOR`, unless it was unmounted at once.
    pub fn device(&self) -> Option<&str> {
        self.device.as_deref()
    }

    /// Whether it has ended, or cannot go on: [`Self::why_it_ended`].
    pub fn has_ended(&self) -> bool {
        self.is_over() || self.readers.lack_one()
    }

    fn is_over(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Why it has ended by itself. `Ok`: somebody has unmounted it. After an error the mount point stays
    /// as it is, and every call fails there: without it programs would write into the directory below.
    pub fn why_it_ended(mut self) -> Result<(), String> {
        if !self.is_over() {
            self.abandon();
            return Err("a thread that answers the kernel has ended".to_owned());
        }
        if let Some(session) = self.session.take() {
            session.join().map_err(|error| format!("requests of the kernel cannot be read from /dev/fuse: {error}"))?;
        }
        let begun = Instant::now();
        while self.is_at_its_path() {
            if begun.elapsed() >= FORCED_UNMOUNT {
                return Err("the kernel's connection with it was cut, and nobody has unmounted it".to_owned());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// Returns whether the path still leads to this mount.
    fn is_at_its_path(&self) -> bool {
        let top = mount_table::find(&self.path).ok().flatten();
        top.is_some_and(|entry| Some(entry.device) == self.device)
    }

    /// Returns a function after which every request fails. Applications that have files open can otherwise write to a
    /// detached mount, and would be told that their writes succeeded after the last flush.
    pub fn request_stopper(&self) -> impl FnOnce() + Send + use<> {
        let readers = self.readers.clone();
        move || readers.dismiss()
    }

    /// Answers every call with an error from now on; the mount point stays until this process ends, and longer.
    fn abandon(&mut self) {
        self.readers.dismiss();
        // Dropped, it would unmount.
        let _kept = self.session.take().map(std::mem::ManuallyDrop::new);
    }

    /// Looks whether the threads that answer the kernel do so.
    pub fn probe(&self) -> Probe {
        let readers = self.readers.clone();
        Probe::new("requests of the kernel", move || {
            let readers = readers.clone();
            async move { readers.answer().await }
        })
    }

    /// Unmounts, within a few seconds, also while programs use it: those get errors from then on.
    pub fn unmount(mut self) {
        if !self.is_over() && !self.is_at_its_path() {
            // It was detached, or another file system covers it. That one must stay mounted.
            return self.abandon();
        }
        let Some(session) = self.session.take() else { return };
        if self.is_over() {
            if let Err(error) = session.join() {
                tracing::warn!(%error, "the FUSE session ended with an error");
            }
            return;
        }
        let plain = rustix::mount::unmount(&self.path, rustix::mount::UnmountFlags::empty());
        if let Err(error) = plain {
            tracing::warn!(path = %self.path.display(), %error, "still in use, detached instead");
            let lazy = rustix::mount::unmount(&self.path, rustix::mount::UnmountFlags::DETACH);
            if lazy.is_err() {
                // Not root: fuser knows how to call fusermount.
                drop(session);
                return;
            }
        }
        let begun = Instant::now();
        while !self.is_over() && begun.elapsed() < Duration::from_millis(500) {
            std::thread::sleep(Duration::from_millis(5));
        }
        if self.is_over() {
            if let Err(error) = session.join() {
                tracing::warn!(%error, "the FUSE session ended with an error");
            }
        } else {
            // Its threads wait for the kernel, which lets go when this process ends.
            let _kept = std::mem::ManuallyDrop::new(session);
        }
    }
}

fn set_read_ahead(device: &str) -> io::Result<()> {
    std::fs::write(format!("/sys/class/bdi/{device}/read_ahead_kb"), READ_AHEAD_KIB.to_string())
}
