//! A mount that a test starts itself: on a far machine, or with other flags or another identity.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

use super::files::{read_log, show_log};
use super::process::Running;
use super::wait::wait_until;

/// How long a mount may take to start or to end.
const BOUND: Duration = Duration::from_secs(30);

/// The mount and its process. They end when this value is dropped.
pub struct OwnMount {
    /// The process that serves the mount.
    pub process: Running,
    point: PathBuf,
    log: PathBuf,
}

impl OwnMount {
    /// Has `spawn` start a command that stays in the foreground, and waits until it has mounted `point`.
    pub fn start(point: PathBuf, log: PathBuf, mut command: Command, spawn: impl FnOnce(Command) -> Child) -> Self {
        fs::create_dir_all(&point).expect("mkdir");
        let below = fs::metadata(point.parent().expect("a directory")).expect("stat").dev();
        command.stderr(File::create(&log).expect("log"));
        let mount = Self { process: Running(spawn(command)), point, log };
        wait_until("the mount", BOUND, || fs::metadata(&mount.point).is_ok_and(|root| root.dev() != below));
        mount
    }

    /// The process ID of the client.
    pub fn pid(&self) -> i32 {
        self.process.pid()
    }

    /// The mount point.
    pub fn point(&self) -> &Path {
        &self.point
    }

    /// The client's log.
    pub fn log(&self) -> String {
        read_log(&self.log)
    }
}

impl Drop for OwnMount {
    fn drop(&mut self) {
        if std::thread::panicking() {
            show_log(&self.log);
        }
        if unmount(&self.point, UnmountFlags::DETACH) == Err(Errno::PERM) {
            let _ = Command::new("fusermount3").arg("-uz").arg(&self.point).status();
        }
        // After the unmount, the client releases its leases and exits.
        let begun = Instant::now();
        while begun.elapsed() < BOUND && matches!(self.process.try_wait(), Ok(None)) {
            sleep(Duration::from_millis(10));
        }
    }
}
