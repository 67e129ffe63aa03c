//! `/healthz` and `/readyz` of all three programs, while a cluster loses its servers and gets them back, and
//! `/may-stop/`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Running, Shape, free_address, http, own_loopback, program, wait_for};
use rustix::mount::{UnmountFlags, unmount};

const BOUND: Duration = Duration::from_secs(60);
const OK: (u16, &str) = (200, "ok\n");

/// Waits until the response for a path has this status and text.
fn answers(address: SocketAddr, path: &str, (status, text): (u16, &str)) {
    wait_for(&format!("{status} {text:?} at {address}{path}"), BOUND, || {
        http(address, "GET", path).filter(|(seen, body)| *seen == status && body.contains(text))
    });
}

/// Waits until `/readyz` has this status and text, and `/healthz` says that the program is alive.
fn becomes(address: SocketAddr, expected: (u16, &str)) {
    answers(address, "/readyz", expected);
    answers(address, "/healthz", OK);
}

#[test]
fn programs_are_ready_only_while_they_can_work() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::of(1) });
    let at = |name: &str| cluster.metrics_address(name);
    let all_are_ready = || cluster.everything().iter().for_each(|name| becomes(at(name), OK));
    all_are_ready();
    assert_eq!(http(at("mount1"), "HEAD", "/metrics"), Some((200, String::new())));

    let leader = cluster.leader();
    let followers = cluster.metadata_servers_except(&leader);
    cluster.kill9_all(&followers);
    // The reason depends on whether it still leads.
    becomes(at(&leader), (503, "lead"));
    // A leader without a majority still answers heartbeats.
    cluster.kill9(&leader);
    becomes(at("chunk1"), (503, "not registered"));
    becomes(at("mount1"), (503, "session"));

    let (address, point) = (free_address(own_loopback()), cluster.outside().join("late"));
    fs::create_dir(&point).expect("mkdir");
    let mut command = Command::new(program("cairn-mount"));
    command.arg("--config").arg(cluster.config("mount1")).args(["--metrics", &address.to_string()]).arg(&point);
    let late = Running::start(&mut command);
    becomes(address, (503, "not mounted"));
    drop(late);

    cluster.prepare_start(&leader).go();
    becomes(at(&leader), (503, "not in contact with a leader"));
    followers.iter().for_each(|name| cluster.prepare_start(name).go());
    all_are_ready();

    cluster.kill9("chunk1");
    let disk = cluster.settings("chunk1").disks().expect("disks").remove(0);
    fs::rename(disk, cluster.outside().join("removed")).expect("rename");
    cluster.prepare_start("chunk1").go();
    becomes(at("chunk1"), (503, "no disk is usable"));

    let _open = fs::File::open(cluster.mount(1)).expect("open");
    unmount(cluster.mount(1), UnmountFlags::DETACH).expect("umount");
    becomes(at("mount1"), (503, "unmounted"));
}

#[test]
fn metadata_servers_tell_whether_servers_may_stop() {
    let cluster = DevCluster::start();
    let may_stop = |server: &str, names: &str, expected: (u16, &str)| {
        answers(cluster.metrics_address(server), &format!("/may-stop/{names}"), expected);
    };
    for server in [cluster.leader(), cluster.follower()] {
        may_stop(&server, "meta1,chunk1", OK);
        may_stop(&server, "meta1,meta2", (503, "only 1 of 3 metadata servers would remain"));
        may_stop(&server, "chunk1,chunk2", (503, "writes would block"));
        may_stop(&server, "chunk9", (503, "there is no server \"chunk9\""));
        may_stop(&server, "", (503, "there is no server"));
    }
    may_stop("chunk1", "chunk1", (503, "ask a metadata server"));
    cluster.kill9("chunk2");
    may_stop("meta1", "chunk1", (503, "writes would block"));
}
