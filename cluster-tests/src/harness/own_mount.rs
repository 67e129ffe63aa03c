//! A mount that a test starts itself: on a far machine, or with another identity.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::mount::{UnmountFlags, unmount};

use super::cluster::DevCluster;
use super::far_machine::FarMachine;
use super::programs::program;
use super::wait::wait_for;

/// How long a mount may take to end.
const END: Duration = Duration::from_secs(30);

/// Ends when dropped.
pub struct OwnMount {
    process: Child,
    point: PathBuf,
}

impl OwnMount {
    /// A mount of this cluster, by `cairn-mount` with these flags.
    pub fn of_cluster(cluster: &DevCluster, machine: &FarMachine, name: &str, flags: &[&str]) -> Self {
        let (point, log) = (cluster.outside().join(name), cluster.outside().join(format!("{name}.log")));
        let mut command = Command::new(program("cairn-mount"));
        command.args(["--metrics", "127.0.0.1:0"]).args(flags);
        command.arg("--config").arg(cluster.config("mount1")).arg(&point).stderr(File::create(&log).expect("log"));
        Self::new(machine, point, command)
    }

    /// A mount on this machine with a configuration of its own.
    pub fn nearby(cluster: &DevCluster, name: &str, config: &Path, flags: &[&str]) -> Self {
        let (point, log) = (cluster.outside().join(name), cluster.outside().join(format!("{name}.log")));
        let mut command = Command::new(program("cairn-mount"));
        command.args(flags).arg("--config").arg(config).arg(&point).stderr(File::create(&log).expect("log"));
        Self::served(point, || command.spawn().expect("it starts"))
    }

    /// A mount on this machine whose calls fail with ETIMEDOUT after `timeout` (whole seconds) without progress.
    pub fn with_call_timeout(cluster: &DevCluster, name: &str, timeout: Duration) -> Self {
        let flags = ["--metrics", "127.0.0.1:0", "--call-timeout-s", &timeout.as_secs().to_string()];
        Self::nearby(cluster, name, &cluster.config("mount1"), &flags)
    }

    /// What a program mounts that stays in the foreground.
    pub fn new(machine: &FarMachine, point: PathBuf, command: Command) -> Self {
        Self::served(point, || machine.start(command))
    }

    fn served(point: PathBuf, start: impl FnOnce() -> Child) -> Self {
        fs::create_dir_all(&point).expect("mkdir");
        let process = start();
        let below = fs::metadata(point.parent().expect("a folder")).expect("stat").dev();
        wait_for("the mount", Duration::from_secs(30), || {
            fs::metadata(&point).is_ok_and(|root| root.dev() != below).then_some(())
        });
        Self { process, point }
    }

    /// The process ID of the client.
    pub fn pid(&self) -> i32 {
        self.process.id() as i32
    }

    /// Where it is.
    pub fn point(&self) -> &Path {
        &self.point
    }
}

impl Drop for OwnMount {
    fn drop(&mut self) {
        let _ = unmount(&self.point, UnmountFlags::DETACH);
        // After the unmount, the client releases its leases and exits.
        let begun = Instant::now();
        while begun.elapsed() < END && matches!(self.process.try_wait(), Ok(None)) {
            sleep(Duration::from_millis(10));
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
