//! Mounts and unmounts, and says why a mount has ended. The kernel's read-ahead is set here, because fuser cannot.

use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_common::service_notify::Probe;
use fuser::{BackgroundSession, Config, MountOption, Session, SessionACL};

use super::guarded::Guarded;
use super::notifier::Notifier;
use super::readers::Readers;
use super::{FuseAdapter, mount_point};
use crate::mount_table::{self, TableEntry};

/// Threads that read the kernel's queue; they never block, so few are enough.
const THREADS: usize = 2;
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

/// Mounts at an empty directory. As root every user gets in, and suid and devices count unless the settings say otherwise.
pub fn mount(adapter: FuseAdapter, path: &Path) -> io::Result<Mounted> {
    let root = rustix::process::geteuid().is_root();
    let mut config = Config::default();
    let core = adapter.core();
    let settings = &core.settings;
    config.mount_options = vec![
        MountOption::FSName(settings.source.clone()),
        // With it the type is `fuse.cairn`, by which umount(8) finds what to call. fuser gives its own option for that to
        // fusermount only.
        MountOption::CUSTOM("subtype=cairn".into()),
        MountOption::DefaultPermissions,
    ];
    if settings.noatime {
        config.mount_options.push(MountOption::NoAtime);
    }
    if settings.read_only {
        config.mount_options.push(MountOption::RO);
    }
    if settings.no_programs {
        config.mount_options.push(MountOption::NoExec);
    }
    // fusermount, for everybody else, allows neither.
    config.mount_options.push(if root && !settings.no_suid { MountOption::Suid } else { MountOption::NoSuid });
    config.mount_options.push(if root && !settings.no_devices { MountOption::Dev } else { MountOption::NoDev });
    config.acl = if root || settings.allow_other { SessionACL::All } else { SessionACL::Owner };
    config.n_threads = Some(THREADS);
    config.clone_fd = true;
    let (filesystem, kernel, ended) = (core, adapter.kernel.clone(), adapter.ended.clone());
    let (adapter, path) = (Guarded::new(adapter), path.canonicalize()?);
    let readers = adapter.readers();
    let session = Session::new(adapter, &path, &config).map_err(mount_point::explained)?;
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
        let is_there = |entry: Option<TableEntry>| entry.is_some_and(|entry| Some(entry.device) == self.device);
        while mount_table::find(&self.path).is_ok_and(is_there) {
            if begun.elapsed() >= FORCED_UNMOUNT {
                return Err("the kernel's connection with it was cut, and nobody has unmounted it".to_owned());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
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
