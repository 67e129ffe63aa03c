//! A metadata server reports its stalls, and neither a client's start nor a command fails because of a short one.

use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, wait_until};

const BOUND: Duration = Duration::from_secs(60);

#[test]
fn a_suspended_leader_reports_the_cause_and_a_starting_client_waits_for_it() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_full_table());
    let suspensions = || cluster.counter("meta1", "cairn_leader_stalls_total", "cause=\"suspended\"");
    let (before, logged) = (suspensions(), cluster.log("meta1").len());
    let stopped = cluster.freeze("meta1");
    // This returns only once the client has mounted the file system.
    let _mount = scope(|scope| {
        scope.spawn(move || {
            sleep(Duration::from_secs(4));
            drop(stopped);
        });
        OwnMount::with_call_timeout(&cluster, "late", Duration::from_secs(2))
    });
    wait_until("the suspension to be counted and logged", BOUND, || {
        let is_logged = cluster.log("meta1")[logged..].contains("this server has stalled: the process was suspended");
        is_logged && suspensions() > before
    });
}

#[test]
fn a_command_outlasts_a_short_stall_and_reports_a_long_one_in_time() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let stopped = cluster.freeze("meta1");
    let begun = Instant::now();
    cluster.assert_refused(&["session", "list"], "cannot be reached");
    assert!(begun.elapsed() < Duration::from_secs(6));
    scope(|scope| {
        scope.spawn(move || {
            sleep(Duration::from_secs(2));
            drop(stopped);
        });
        cluster.administer(&["session", "list"]);
    });
}
