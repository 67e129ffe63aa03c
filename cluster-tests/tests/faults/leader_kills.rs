//! The leader fails again and again while programs on three mounts work without rest: nobody sees
//! an error, and the longest wait of each failure is printed with its percentiles.

use std::path::PathBuf;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, PauseMeter, Seed, Shape, size};
use rand::RngExt;

/// The longest pause that P4 allows; the goal for p99 is 2 s.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// `fail` gets the leader's name, and its result lives until the programs have continued.
fn continue_after<T>(cluster: &DevCluster, mounts: &[PathBuf], file_bytes: usize, fail: impl Fn(&str) -> T) {
    let mut rng = Seed::new("leader_kills").rng(0);
    let mut pauses = Vec::new();
    let mut operations = 0;
    for round in 0..size(2, 3, 50) {
        let folders = mounts.iter().enumerate().map(|(number, mount)| mount.join(format!("work{number}")));
        let meters = Vec::from_iter(folders.map(|folder| PauseMeter::with_files_of(file_bytes, &folder)));
        meters[round % meters.len()].wait_for_operations(rng.random_range(30..120));
        let leader = cluster.leader();
        let failure = fail(&leader);
        // Until there is another, and then some ordinary work.
        cluster.leader();
        meters.iter().for_each(|meter| meter.wait_for_operations(60));
        let measured: Vec<_> = meters.into_iter().map(PauseMeter::stop).collect();
        operations += measured.iter().map(|pauses| pauses.operations).sum::<u64>();
        let longest = measured.iter().max_by_key(|pauses| pauses.longest).expect("three meters");
        eprintln!("failure {round} of {leader}: longest pause {:?} ({})", longest.longest, longest.longest_was);
        pauses.push(longest.longest);
        drop(failure);
        cluster.up();
        cluster.wait_healthy();
        cluster.wait_until_applied(&["meta1", "meta2", "meta3"]);
    }
    pauses.sort_unstable();
    let percentile = |percent: usize| pauses[(pauses.len() * percent).div_ceil(100).max(1) - 1];
    let worst = pauses[pauses.len() - 1];
    eprintln!(
        "leader_kills: {} failures, {operations} operations; longest pause of each: p50 {:?}, p99 {:?}, worst {worst:?}",
        pauses.len(),
        percentile(50),
        percentile(99)
    );
    assert!(worst <= MAX_PAUSE, "a pause of {worst:?}");
}

#[test]
fn three_mounts_continue_after_each_kill_in_time() {
    let cluster = DevCluster::with_shape(Shape::STANDARD.with_full_table());
    let mounts = [cluster.mount(1), cluster.add_mount(), cluster.add_mount()];
    continue_after(&cluster, &mounts, 10_000, |leader| cluster.kill9(leader));
}

/// Like a machine without power, stopped processes neither answer a packet nor cause an error for it. The machine has
/// the leader and a chunk server, and the clients reach both through the network.
#[test]
fn three_mounts_continue_after_each_loss_of_power_in_time() {
    let cluster = DevCluster::with_shape(Shape::STANDARD.with_full_table());
    let clients = ["one", "two", "three"].map(|name| OwnMount::with_flags(&cluster, name, &["--local-files=false"]));
    let mounts = clients.each_ref().map(|client| client.point().to_owned());
    let lose_power = |leader: &str| [cluster.freeze(leader), cluster.freeze(&leader.replace("meta", "chunk"))];
    continue_after(&cluster, &mounts, 500_000, lose_power);
}
