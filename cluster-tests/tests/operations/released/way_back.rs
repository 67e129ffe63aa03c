//! Checks `cairn-meta roll-back`, and what `status` says about the checkpoints.

use std::fs;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, program, run, said, wait_until};

use super::BOUND;

fn roll_back(cluster: &DevCluster, server: &str) -> Command {
    let mut command = Command::new(program("cairn-meta"));
    command.args(["roll-back", "--config"]).arg(cluster.config(server));
    command
}

/// Returns the number of servers for which `status` shows a checkpoint with its size and its expiry.
fn checkpoints(cluster: &DevCluster) -> usize {
    let status = cluster.json(&["status"]);
    let checkpoints = status["nodes"].as_array().expect("a list").iter().map(|node| &node["checkpoint"]);
    checkpoints.filter(|checkpoint| checkpoint["bytes"].as_u64() > Some(0) && checkpoint["expires_s"].is_i64()).count()
}

/// Looking at the cluster and reading all files have left the way back open.
pub(super) fn check_open(cluster: &DevCluster) {
    wait_until("`status` to show all checkpoints", BOUND, || checkpoints(cluster) == cluster.metadata_servers().len());
}

pub(super) fn wait_until_closed(cluster: &DevCluster) {
    wait_until("the removal of the checkpoints", BOUND, || {
        checkpoints(cluster) == 0 && !cluster.data().join("meta1/checkpoint").exists()
    });
}

/// The stopped cluster has changed since its upgrade.
pub(super) fn check_refusal(cluster: &DevCluster) {
    let (code, text) = said(&mut roll_back(cluster, "meta1"));
    assert!(code == 1 && text.contains("cannot roll back") && text.contains("has changed since"), "{text}");
}

/// Needs a cluster of three metadata servers.
pub(super) fn roll_back_and_upgrade_again(cluster: &DevCluster) {
    let is_old = |server: &str| {
        fs::read_to_string(cluster.data().join(server).join("identity.toml")).expect("read").contains("version = 1")
    };
    let (code, text) = said(&mut roll_back(cluster, "meta3"));
    assert!(code == 1 && text.contains("If the server is running, stop it first"), "{text}");
    cluster.kill9("meta3");
    let (code, text) = said(roll_back(cluster, "meta3").args(["--timeout", "0"]));
    assert!(code == 1 && text.contains("meta1") && text.contains("still running") && !is_old("meta3"), "{text}");

    cluster.down();
    std::thread::scope(|scope| {
        for mut command in cluster.metadata_servers().iter().map(|server| roll_back(cluster, server)) {
            scope.spawn(move || assert!(run(&mut command).contains("has the metadata of the earlier release again")));
        }
    });
    assert!(cluster.metadata_servers().iter().all(|server| is_old(server)));
    cluster.up();
    cluster.wait_healthy();
    check_open(cluster);
}
