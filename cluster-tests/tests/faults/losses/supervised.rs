//! A mount under a supervisor, whose client a test kills.

use std::fs;
use std::path::{Path, PathBuf};

use cairn_cluster_tests::harness::{DevCluster, OwnMount, is_alive, wait_for};
use rustix::process::{Pid, Signal, kill_process};

use super::support::BOUND;

/// The supervisor logs this text and a process ID whenever a new client serves the mount.
const SERVES: &str = "holding the descriptors of the mount client=";

/// The mount. It is unmounted when this value is dropped.
pub(super) struct Supervised {
    mount: OwnMount,
    log: PathBuf,
    /// The directory of the socket, whose path must be short.
    _sockets: tempfile::TempDir,
}

impl Supervised {
    pub(super) fn start(cluster: &DevCluster) -> Self {
        let sockets = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let socket = sockets.path().join("socket");
        let flags = ["--supervise", "--metrics", "127.0.0.1:0", "--handover-socket", socket.to_str().expect("UTF-8")];
        let mount = OwnMount::nearby(cluster, "supervised", &cluster.config("mount1"), &flags);
        let this = Self { mount, log: cluster.outside().join("supervised.log"), _sockets: sockets };
        this.client();
        this
    }

    pub(super) fn point(&self) -> &Path {
        self.mount.point()
    }

    /// Waits until a client serves the mount, and returns its process ID.
    fn client(&self) -> i32 {
        wait_for("a supervised client", BOUND, || {
            let log = fs::read_to_string(&self.log).ok()?;
            let pid = log.rsplit_once(SERVES)?.1.split_once('\n')?.0.parse().ok()?;
            is_alive(pid).then_some(pid)
        })
    }

    /// Runs `before`, kills the client immediately afterwards, and waits until it has died.
    pub(super) fn kill_after<T>(&self, before: impl FnOnce() -> T) -> T {
        let pid = self.client();
        let result = before();
        kill_process(Pid::from_raw(pid).expect("a process ID"), Signal::KILL).expect("the client runs");
        wait_for("the death of the client", BOUND, || (!is_alive(pid)).then_some(()));
        result
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            eprintln!("--- end of supervised.log");
            Vec::from_iter(log.lines().rev().take(60)).iter().rev().for_each(|line| eprintln!("{line}"));
        }
    }
}
