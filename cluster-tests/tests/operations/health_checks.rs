//! `/healthz` and `/readyz` of all three programs, while a cluster loses its servers and gets them back, and
//! `/may-stop/`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Running, Shape, free_address, http, own_loopback, program, wait_for};
use cairn_runtime::config;
use rustix::mount::{UnmountFlags, unmount};

const BOUND: Duration = Duration::from_secs(60);
const OK: (u16, &str) = (200, "ok\n");

/// Waits until `/readyz` has this status and text, and `/healthz` says that the program is alive.
fn becomes(address: SocketAddr, (status, text): (u16, &str)) {
    for (path, (status, text)) in [("/readyz", (status, text)), ("/healthz", OK)] {
        wait_for(&format!("{status} {text:?} at {address}{path}"), BOUND, || {
            http(address, "GET", path).filter(|(seen, body)| *seen == status && body.contains(text))
        });
    }
}

#[test]
fn programs_are_ready_only_while_they_can_work() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::of(1) });
    let at = |name: &str| cluster.metrics_address(name);
    let all_are_ready = || cluster.everything().iter().for_each(|name| becomes(at(name), OK));
    all_are_ready();
    assert_eq!(http(at("mount1"), "HEAD", "/metrics"), Some((200, String::new())));

    let leader = cluster.leader();
    let followers: Vec<String> =
        ["meta1", "meta2", "meta3"].map(str::to_owned).into_iter().filter(|name| *name != leader).collect();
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
    let disk = config::load(&cluster.config("chunk1")).and_then(|config| config.disks()).expect("disks").remove(0);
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
    let answers = |server: &str, names: &str, (status, text): (u16, &str)| {
        wait_for(&format!("{status} {text:?} for {names} from {server}"), BOUND, || {
            let response = http(cluster.metrics_address(server), "GET", &format!("/may-stop/{names}"));
            response.filter(|(seen, body)| *seen == status && body.contains(text))
        });
    };
    for server in [cluster.leader(), cluster.follower()] {
        answers(&server, "meta1,chunk1", OK);
        answers(&server, "meta1,meta2", (503, "only 1 of 3 metadata servers would remain"));
        answers(&server, "chunk1,chunk2", (503, "writes would block"));
        answers(&server, "chunk9", (503, "there is no server \"chunk9\""));
        answers(&server, "", (503, "there is no server"));
    }
    answers("chunk1", "chunk1", (503, "ask a metadata server"));
    cluster.kill9("chunk2");
    answers("meta1", "chunk1", (503, "writes would block"));
}
