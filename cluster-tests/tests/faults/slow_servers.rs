//! Servers that are slow, or lack something for a moment: programs go on, and nobody has to restart anything.

use std::fs;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, Slowed, wait_for};
use rustix::process::{Pid, Resource, Rlimit, getpriority_process, getrlimit, prlimit};

const BOUND: Duration = Duration::from_secs(60);

#[test]
fn a_slow_leader_hands_over() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let leader = cluster.leader();
    let slowed = Slowed::new(cluster.pid(&leader).expect("the leader runs"));
    wait_for("another leader", BOUND, || cluster.try_status()?.leader.filter(|now| *now != leader).map(|_| ()));
    fs::write(cluster.mount(1).join("file"), b"as if nothing had been").expect("write");
    drop(slowed);
}

/// The disk of a chunk server counts as failed, and then as whole again.
#[test]
fn a_moment_without_descriptors_is_a_moment() {
    let cluster = DevCluster::start();
    let folder = cluster.mount(1);
    fs::write(folder.join("before"), vec![7; 1 << 20]).expect("write");
    let pid = Pid::from_raw(cluster.pid("chunk1").expect("it runs")).expect("a number");
    let limit = |current| Rlimit { current, maximum: getrlimit(Resource::Nofile).maximum };
    let whole = prlimit(Some(pid), Resource::Nofile, limit(Some(3))).expect("prlimit");
    let state = || cluster.status().nodes.into_iter().find(|node| node.name == "chunk1").map(|node| node.state);
    for number in 0..200 {
        // Each takes a segment's worth soon; a new segment needs a descriptor.
        fs::write(folder.join(format!("during{number}")), vec![number as u8; 1 << 20]).expect("two others have it");
        if state().is_some_and(|state| state != "up") {
            break;
        }
    }
    prlimit(Some(pid), Resource::Nofile, whole).expect("prlimit");
    wait_for("the cluster to be whole again", BOUND, || cluster.try_status()?.is_healthy().then_some(()));
    assert_eq!(fs::read(folder.join("before")).expect("read"), vec![7; 1 << 20]);
}

/// Threads inherit a priority. A compaction at that of Raft takes the processor from all that serve requests.
#[test]
fn compactions_do_not_run_before_requests() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let pid = cluster.pid("meta1").expect("it runs");
    let niceness = |name: &str| -> Vec<i32> {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("threads").flatten();
        let named = threads.filter(|at| fs::read_to_string(at.path().join("comm")).is_ok_and(|it| it.trim() == name));
        let numbers = named.filter_map(|at| Pid::from_raw(at.file_name().to_str()?.parse().ok()?));
        numbers.filter_map(|thread| getpriority_process(Some(thread)).ok()).collect()
    };
    let mut compactions = niceness("rocksdb:low");
    // A large machine has several such threads.
    compactions.dedup();
    assert_eq!(compactions, niceness("cairn-meta")[..1]);
}
