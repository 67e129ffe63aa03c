//! A metadata server reports its stalls, and a client's start outlasts a stall that is longer than its call timeout.

use std::thread::{scope, sleep};
use std::time::Duration;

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
