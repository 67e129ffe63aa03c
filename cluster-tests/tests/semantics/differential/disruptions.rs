//! Events that applications must not notice, and that therefore have no counterpart on ext4.

use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, wait_for, wait_until};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Unmounts and starts a new client, whose caches are empty. No file may be open on this mount.
pub(crate) fn remount(cluster: &DevCluster, mount: usize) {
    let (point, name) = (cluster.mount(mount + 1), format!("mount{}", mount + 1));
    expect_no_refused_operations(cluster, mount);
    wait_for("the unmount", TIMEOUT, || match unmount(&point, UnmountFlags::empty()) {
        Err(Errno::BUSY) => None,
        result => Some(result),
    })
    .expect("unmount");
    wait_until("the client to exit", TIMEOUT, || cluster.pid(&name).is_none());
    cluster.up();
}

/// Kills the metadata leader, runs `work` during the election, and restarts the server.
pub(crate) fn during_failover<T>(cluster: &DevCluster, leader: &str, work: impl FnOnce() -> T) -> T {
    cluster.kill9(leader);
    let result = work();
    cluster.up();
    cluster.wait_healthy();
    result
}

/// Checks that the servers accepted every operation that this client had already acknowledged.
pub(crate) fn expect_no_refused_operations(cluster: &DevCluster, mount: usize) {
    let name = format!("mount{}", mount + 1);
    let refused = cluster.counter(&name, "cairn_mount_refused_operations_total", "");
    assert_eq!(refused, 0.0, "the servers refused operations that {name} had acknowledged");
}
