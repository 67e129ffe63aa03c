//! A mount under a supervisor, whose client a test kills.

use std::path::Path;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, is_alive, signal, wait_for, wait_until};
use rustix::process::Signal;

use super::support::BOUND;

/// The supervisor logs this text and a process ID whenever a new client serves the mount.
const SERVES: &str = "holding the descriptors of the mount client=";

/// The mount. It is unmounted when this value is dropped.
pub(super) struct Supervised {
    mount: OwnMount,
    /// The directory of the socket, whose path must be short.
    _sockets: tempfile::TempDir,
}

impl Supervised {
    pub(super) fn start(cluster: &DevCluster) -> Self {
        let sockets = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let socket = sockets.path().join("socket");
        let flags = ["--supervise", "--handover-socket", socket.to_str().expect("UTF-8")];
        let mount = OwnMount::with_flags(cluster, "supervised", &flags);
        let this = Self { mount, _sockets: sockets };
        this.client();
        this
    }

    pub(super) fn point(&self) -> &Path {
        self.mount.point()
    }

    /// Waits until a client serves the mount, and returns its process ID.
    fn client(&self) -> i32 {
        wait_for("a supervised client", BOUND, || {
            let log = self.mount.log();
            let pid = log.rsplit_once(SERVES)?.1.split_once('\n')?.0.parse().ok()?;
            is_alive(pid).then_some(pid)
        })
    }

    /// Runs `before`, kills the client immediately afterwards, and waits until it has died.
    pub(super) fn kill_after<T>(&self, before: impl FnOnce() -> T) -> T {
        let pid = self.client();
        let result = before();
        assert!(signal(pid, Signal::KILL));
        wait_until("the death of the client", BOUND, || !is_alive(pid));
        result
    }
}
