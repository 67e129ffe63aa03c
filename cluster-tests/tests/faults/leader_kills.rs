//! The leader is killed again and again while programs on three mounts work without rest: nobody sees
//! an error, and the longest wait of each kill is printed with its percentiles.

use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, PauseMeter, Seed, Shape, size};
use rand::Rng;

/// Mounts with a program each.
const MOUNTS: usize = 3;
/// The longest pause that P4 allows; the goal for p99 is 2 s.
const MAX_PAUSE: Duration = Duration::from_secs(5);

#[test]
fn three_mounts_continue_after_each_kill_in_time() {
    let mut rng = Seed::new("leader_kills").rng(0);
    let cluster = DevCluster::with_shape(Shape::STANDARD.with_full_table());
    (1..MOUNTS).for_each(|_| drop(cluster.add_mount()));
    let mut pauses = Vec::new();
    let mut operations = 0;
    for round in 0..size(2, 3, 50) {
        let folder = |mount: usize| cluster.mount(mount).join(format!("work{mount}"));
        let meters: Vec<PauseMeter> = (1..=MOUNTS).map(|mount| PauseMeter::start(&folder(mount))).collect();
        meters[round % MOUNTS].wait_for_operations(rng.random_range(30..120));
        let leader = cluster.leader();
        cluster.kill9(&leader);
        // Until there is another, and then some ordinary work.
        cluster.leader();
        meters.iter().for_each(|meter| meter.wait_for_operations(60));
        let measured: Vec<_> = meters.into_iter().map(PauseMeter::stop).collect();
        operations += measured.iter().map(|pauses| pauses.operations).sum::<u64>();
        let longest = measured.iter().max_by_key(|pauses| pauses.longest).expect("three meters");
        eprintln!("kill {round} of {leader}: longest pause {:?} ({})", longest.longest, longest.longest_was);
        pauses.push(longest.longest);
        cluster.up();
        cluster.wait_healthy();
        cluster.wait_until_applied(&["meta1", "meta2", "meta3"]);
    }
    pauses.sort_unstable();
    let percentile = |percent: usize| pauses[(pauses.len() * percent).div_ceil(100).max(1) - 1];
    let worst = pauses[pauses.len() - 1];
    eprintln!(
        "leader_kills: {} kills, {operations} operations; longest pause of a kill: p50 {:?}, p99 {:?}, worst {worst:?}",
        pauses.len(),
        percentile(50),
        percentile(99)
    );
    assert!(worst <= MAX_PAUSE, "a pause of {worst:?}");
}
