//! An administrator replaces one disk after another, each as soon as status says that every block has its copies.
//! It costs nothing, although no disk of the beginning is left in the end.

use std::fs;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, size, wait_until, write_config};
use cairn_cluster_tests::oracle::tree;

/// Longest time until a replaced disk is filled.
const REFILL: Duration = Duration::from_secs(120);

#[test]
fn disks_that_are_replaced_in_turn_cost_nothing() {
    let seed = Seed::new("replaced_disks");
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let tree = cluster.store_new_tree(size(150, 150, 2_000), &mut seed.rng(0));
    for name in ["chunk1", "chunk2", "chunk3"] {
        replace_disk(&cluster, name);
        wait_until("every block to have its copies", REFILL, || {
            cluster.try_status().is_some_and(|status| status.under_replicated == Some(0))
        });
    }
    // A mount that has nothing in memory.
    tree::assert_same(&tree.source, &cluster.add_mount().join("copy"), "with three new disks");
}

/// Stops the server, deletes the disk's folder and configures a new one, as the server's log says.
fn replace_disk(cluster: &DevCluster, name: &str) {
    let start = cluster.prepare_start(name);
    cluster.kill9(name);
    let mut config = cluster.settings(name);
    for disk in config.disks().expect("it has a disk") {
        fs::remove_dir_all(disk).expect("delete the disk's folder");
    }
    config.disks = vec![config.data().expect("it has a folder").join("replacement")];
    write_config(cluster.config(name), &config);
    start.go();
}
