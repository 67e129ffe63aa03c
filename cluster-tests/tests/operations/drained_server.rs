//! A chunk server leaves a cluster that works: its data moves to others, it is removed, and no program notices. What is
//! not safe is refused with the reason.

use std::fs;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, PauseMeter, Seed, Shape, size, wait_until};
use cairn_cluster_tests::oracle::tree;
use serde_json::Value;

/// Longest time until a server is drained, on a busy machine.
const DRAIN: Duration = Duration::from_secs(240);

/// What `status` says of a server.
fn node(cluster: &DevCluster, name: &str) -> Option<Value> {
    let status = cluster.json(&["status"]);
    status["nodes"].as_array().expect("nodes").iter().find(|node| node["name"] == name).cloned()
}

#[test]
fn a_chunk_server_is_drained_and_removed_under_programs() {
    let seed = Seed::new("drained_server");
    let cluster = DevCluster::with_shape(Shape { chunk: 4, ..Shape::STANDARD });
    let tree = cluster.store_new_tree(size(150, 150, 2_000), &mut seed.rng(0));
    cluster.assert_refused(&["node", "drain", "chunk1", "chunk2"], "add a chunk server first");
    cluster.assert_refused(&["node", "drain", "chunk9"], "there is no chunk server chunk9");
    cluster.assert_refused(&["node", "remove", "chunk1"], "node drain --wait chunk1");

    let (meter, other) = (PauseMeter::start(&cluster.mount(1).join("pauses")), cluster.add_mount());
    cluster.administer(&["node", "drain", "chunk1"]);
    // So little data may have moved by now.
    let state = node(&cluster, "chunk1").expect("chunk1")["drain"]["state"].clone();
    assert!(state == "draining" || state == "drained", "{state}");
    // The drain continues when the waiting command is killed and the leader changes.
    let mut waiting = cluster.command(&["node", "drain", "--wait", "chunk1"]).spawn().expect("cairnctl starts");
    tree::assert_same(&tree.source, &other.join("copy"), "while chunk1 is drained");
    cluster.kill9(&cluster.leader());
    waiting.kill().and_then(|()| waiting.wait()).expect("it ends");
    cluster.up();
    cluster.assert_prints(&["node", "drain", "--wait", "chunk1"], "drained: chunk1");
    assert_eq!(node(&cluster, "chunk1").expect("chunk1")["drain"]["state"], "drained");
    wait_until("all copies", DRAIN, || cluster.output(&["node", "remove", "chunk1"]).status.success());
    assert!(node(&cluster, "chunk1").is_none(), "it is gone");
    eprintln!("{}", meter.stop());

    // It stays out with what it has.
    let refusals = || cluster.log("chunk1").matches("was removed from this cluster").count();
    let before = refusals();
    cluster.prepare_start("chunk1").go();
    wait_until("chunk1 to be refused", Duration::from_secs(30), || refusals() > before);
    cluster.kill9("chunk1");
    assert!(node(&cluster, "chunk1").is_none(), "it is not taken in");
    fs::remove_dir_all(cluster.data().join("chunk1")).expect("throw its folder away");
    tree::assert_same(&tree.source, &cluster.add_mount().join("copy"), "without chunk1");
}
