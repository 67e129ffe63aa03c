//! Makes `umount` wait for unsaved changes. The kernel neither announces an unmount nor waits for the client. However,
//! `umount` first requests the attributes and the free space of the mount point, and the client stores all changes
//! before responding. `umount` ignores errors from these requests, so the client also keeps the mount busy for as long
//! as the changes cannot be stored.
//!
//! If there is nothing to store, an unmount must not wait for unreachable servers. The request from `umount` then fails
//! early with ETIMEDOUT, and the unmount continues.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_client::cluster::ClientError;
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::fuse_adapter::callers::procfs;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::shutdown::STORE_TIMEOUT;

/// The timeout of a request about the mount point, if the requesting process is unmounting the file system.
const UNMOUNT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The process names of unmount commands. The kernel truncates a name to 15 bytes.
const PROGRAMS: [&str; 6] = ["umount", "fusermount3", "fusermount", "umount.fuse", "umount.fuse.cai", "umount.cairn"];
/// The interval between checks of whether a process has exited, if the kernel cannot report the exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Makes an unmount fail with EBUSY while there are changes that have not been stored.
#[derive(Debug, Default)]
pub(crate) struct UnmountGuard {
    mount_point: OnceLock<PathBuf>,
    /// An open descriptor of the mount point for each process whose unmount must fail. The descriptor keeps the mount
    /// busy.
    descriptors: Mutex<HashMap<u32, OwnedFd>>,
}

impl UnmountGuard {
    /// Sets the mount point.
    pub(crate) fn mounted(&self, path: PathBuf) {
        self.mount_point.get_or_init(|| path);
    }

    /// Returns whether the client must call [`Self::store`] before it responds to this process.
    pub(crate) fn applies(&self, core: &Filesystem, pid: u32) -> bool {
        (core.unstored.may_have_any() || self.is_keeping_busy()) && unmounts(pid) && !is_forced(pid)
    }

    /// Returns whether the client is keeping the mount busy, so that an unmount would fail.
    pub(crate) fn is_keeping_busy(&self) -> bool {
        !self.descriptors.lock().is_empty()
    }

    /// Stores all changes. The client keeps the mount busy until the changes are stored or the process `pid` exits. A
    /// busy mount cannot be unmounted.
    pub(crate) async fn store(self: &Arc<Self>, core: &Arc<Filesystem>, pid: u32) -> Result<(), ClientError> {
        if core.unstored.has_any() {
            // One unmount sends several requests, and only the first request gets the long timeout.
            let timeout = if self.is_keeping_busy() { UNMOUNT_TIMEOUT } else { STORE_TIMEOUT };
            if let Err(error) = self.keep_busy(pid) {
                tracing::warn!(%error, "cannot keep the mount busy until all changes are stored");
            }
            core.store_within(timeout).await.inspect_err(|error| {
                tracing::warn!(%error, "refused an unmount because the last changes could not be stored");
            })?;
        }
        self.descriptors.lock().clear();
        Ok(())
    }

    fn keep_busy(self: &Arc<Self>, pid: u32) -> io::Result<()> {
        let Some(path) = self.mount_point.get() else { return Ok(()) };
        // The mount point is opened with O_PATH, so that the kernel sends no request to this client, either now or when
        // the descriptor is closed.
        let root = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        self.descriptors.lock().insert(pid, root);
        let guard = self.clone();
        cairn_runtime::task::spawn(async move {
            if exit_of(pid).await.is_err() {
                while unmounts(pid) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            guard.descriptors.lock().remove(&pid);
        });
        Ok(())
    }
}

/// Waits until a process has exited.
async fn exit_of(pid: u32) -> io::Result<()> {
    let pid = Pid::from_raw(pid.cast_signed()).ok_or(io::ErrorKind::InvalidInput)?;
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    // SAFETY: The `AsyncFd` owns the descriptor, so the descriptor stays open until the `AsyncFd` is dropped.
    let process = unsafe { AsyncFd::register_with_interest(process, Interest::READABLE) }?;
    process.readable().await.map(drop)
}

/// Waits for `work`, with a short timeout if the process `pid` is an unmount command.
pub(crate) async fn bounded_for_unmount<T>(
    pid: u32,
    what: &'static str,
    work: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    tokio::pin!(work);
    match cairn_runtime::pauses::timeout(UNMOUNT_TIMEOUT, &mut work).await {
        Some(result) => result,
        None if unmounts(pid) => {
            let tried = "the shorter timeout for an unmount has expired".to_owned();
            Err(ClientError::TimedOut { what, waited: UNMOUNT_TIMEOUT, tried })
        }
        None => work.await,
    }
}

fn unmounts(pid: u32) -> bool {
    procfs::read(pid, "comm").is_ok_and(|name| PROGRAMS.contains(&name.trim_end()))
}

/// Returns whether the process has a command-line option that makes it unmount even if the file system is busy or
/// unresponsive.
fn is_forced(pid: u32) -> bool {
    procfs::read(pid, "cmdline").unwrap_or_default().split('\0').any(is_forcing_option)
}

fn is_forcing_option(argument: &str) -> bool {
    match argument.strip_prefix("--") {
        Some(long) => matches!(long, "force" | "lazy"),
        // Several short options can share one argument. Any letters after -t, -O or -N are that option's value, not
        // further options.
        None => argument.strip_prefix('-').is_some_and(|letters| {
            letters.chars().take_while(|letter| !"tON".contains(*letter)).any(|letter| "flz".contains(letter))
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn only_force_and_lazy_override_the_guard() {
        assert!(["-f", "-l", "-vfl", "-uz", "--force", "--lazy"].into_iter().all(is_forcing_option));
        assert!(!["-v", "-u", "--", "--all", "-tfuse.cairn", "/mnt/files"].into_iter().any(is_forcing_option));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_program_that_unmounts_is_answered_early() {
        let late = || async {
            tokio::time::sleep(UNMOUNT_TIMEOUT + Duration::from_millis(300)).await;
            Ok(7)
        };
        assert_eq!(bounded_for_unmount(std::process::id(), "x", late()).await, Ok(7));
        // The kernel names a process after the path that it executes.
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("umount");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut shell = Command::new(&program);
        shell.arg0("sh").args(["-c", "echo; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut umount = shell.spawn().unwrap();
        // `spawn` can return before the process has its new name.
        umount.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let answer = bounded_for_unmount(umount.id(), "x", late()).await;
        umount.kill().unwrap();
        umount.wait().unwrap();
        assert!(matches!(answer, Err(ClientError::TimedOut { .. })), "{answer:?}");
    }
}
