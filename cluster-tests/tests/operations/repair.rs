//! Status says when repair begins or what it needs, and the command that it prints starts repair at no cost to the data.

use std::fs;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, said, sync, wait_for};
use serde_json::Value;

use crate::machines::Machines;

const BOUND: Duration = Duration::from_secs(120);
/// With this many blocks, some have both copies on any given two of four servers.
const FILES: u8 = 100;

fn contents(number: u8) -> Vec<u8> {
    vec![number; 20_000]
}

/// Waits until the status satisfies a condition, and returns it.
fn status_when(cluster: &DevCluster, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    wait_for(what, BOUND, || cluster.try_json(&["status"]).filter(&condition))
}

/// Repeats a command until its output has all these parts, and returns whether it succeeded. On an overloaded machine,
/// further servers may briefly count as down.
fn until_it_says(cluster: &DevCluster, arguments: &[&str], parts: &[&str]) -> bool {
    wait_for(&format!("{arguments:?} to say {parts:?}"), BOUND, || {
        let (code, text) = said(&mut cluster.command(arguments));
        parts.iter().all(|part| text.contains(part)).then_some(code == 0)
    })
}

fn absent_servers(status: &Value) -> Option<usize> {
    status["repair"]["absent"].as_array().map(Vec::len)
}

#[test]
fn the_printed_command_starts_repair_and_servers_that_return_bring_their_blocks_back() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, chunk: 4, replicas: 2, ..Shape::STANDARD });
    let mount = cluster.mount(1);
    let store = |numbers: std::ops::Range<u8>| {
        numbers.for_each(|number| fs::write(mount.join(number.to_string()), contents(number)).expect("write"));
        sync(&mount);
    };
    store(0..FILES);
    status_when(&cluster, "all copies", |status| status["under_replicated"] == 0 && status["moving_partitions"] == 0);
    assert!(until_it_says(&cluster, &["repair"], &["nothing to start"]));
    assert!(until_it_says(&cluster, &["workers"], &["LAST RUN", "assign repairs to chunk servers"]));
    let workers: Vec<Value> = serde_json::from_str(&cluster.administer(&["workers", "--json"])).expect("JSON");
    let worker = |name: &str| workers.iter().find(|worker| worker["name"] == name).expect("the worker is listed");
    // The placement worker has created the partition table, and the expiry of sessions has had no error.
    assert!(worker("placement")["last_run"]["duration_us"].is_u64(), "{workers:?}");
    assert!(worker("session-expiry")["errors"] == 0, "{workers:?}");

    cluster.kill9_all(&["chunk1", "chunk2"].map(str::to_owned));
    let status = status_when(&cluster, "a scheduled repair", |status| {
        absent_servers(status) == Some(2) && status["copies"]["counted"] == true && status["copies"]["fewest"] == 0
    });
    assert_eq!(status["repair"]["state"], "scheduled");
    assert!((1..600).contains(&status["repair"]["begins_in_s"].as_u64().expect("a time")), "{status}");
    let command = format!("`cairnctl repair --data {}` starts it now", cluster.data().display());
    for arguments in [&["status"][..], &["dev", "status"]] {
        assert!(until_it_says(&cluster, arguments, &[" blocks begins in ", &command]));
    }
    assert!(!until_it_says(&cluster, &["repair", "chunk1", "chunk3"], &["chunk3 is up"]));
    cluster.assert_refused(&["repair", "meta1"], "there is no chunk server meta1");

    assert!(until_it_says(&cluster, &["repair"], &["the data of chunk1, chunk2", "Keep the disks"]));
    assert!(cluster.log("meta1").contains("starting repair early"));
    status_when(&cluster, "the end of the repair", |status| {
        absent_servers(status) == Some(0) && status["moving_partitions"] == 0 && status["repair"]["state"] == "idle"
    });
    assert!(until_it_says(&cluster, &["status"], &["blocks at its last report", "keep its disks"]));
    assert!(cluster.administer(&["repair", "chunk1"]).contains("nothing to start"));
    store(FILES..FILES + 10);

    cluster.up();
    status_when(&cluster, "all copies", |status| status["under_replicated"] == 0 && status["moving_partitions"] == 0);
    let reader = cluster.add_mount();
    for number in 0..FILES + 10 {
        assert!(fs::read(reader.join(number.to_string())).expect("read") == contents(number), "file {number}");
    }
}

#[test]
fn a_new_cluster_is_told_to_join_more_machines() {
    let machines = Machines::with_cluster(3);
    let text = wait_for("the chunk server to report", BOUND, || {
        let text = String::from_utf8_lossy(&machines.administrator(&["status"]).stdout).into_owned();
        (text.contains("free, 0 blocks") && text.contains("no storage for blocks")).then_some(text)
    });
    assert!(text.contains("cairnctl token create --for server") && text.contains("cairnctl join TOKEN"), "{text}");
    assert!(!text.contains("start the chunk servers"), "{text}");
}
