//! The plans of the commands that move data, their refusals, and the list of disks.

use std::fs::{self, File};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, random_bytes, wait_until, write_synced};
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;

fn disk_of(cluster: &DevCluster, server: &str) -> Value {
    let disks = cluster.json(&["disk", "list"]);
    disks.as_array().expect("a list").iter().find(|disk| disk["server"] == server).expect("a disk").clone()
}

#[test]
fn changes_are_planned_and_the_leader_refuses_those_that_do_not_fit() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, chunk: 4, disk_mib: Some(200), ..Shape::STANDARD });
    wait_until("the first moves", BOUND, || cluster.status().moving_partitions == Some(0));
    let mut rng = Seed::new("plans").rng(0);
    for number in 0..64 {
        write_synced(cluster.mount(1).join(number.to_string()), random_bytes(&mut rng, 280 << 10));
    }
    let number = disk_of(&cluster, "chunk4")["disk"].to_string();
    let changes: [&[&str]; 4] = [
        &["disk", "label", &number, "hdd"],
        &["node", "drain", "chunk4"],
        &["node", "weight", "chunk4", "1"],
        &["replicas", "set", "/", "4"],
    ];
    for change in changes {
        cluster.assert_prints(&[change, &["--dry-run"]].concat(), "nothing was changed");
    }
    let plan = cluster.administer(&["class", "set", "/", "2+1", "--dry-run"]);
    for part in ["data to move: about 2", "fullest disk afterwards: disk", "1 server, 1 domain", "fewer failures"] {
        assert!(plan.contains(part), "{plan}");
    }

    let free = || disk_of(&cluster, "chunk1")["free_bytes"].as_u64().expect("a number");
    let ballast = cluster.data().join("chunk1/ballast");
    let (file, flags) = (File::create(&ballast).expect("create"), rustix::fs::FallocateFlags::empty());
    rustix::fs::fallocate(file, flags, 0, free() - 8 * MIB).expect("fallocate");
    wait_until("the report of the full disk", BOUND, || free() < 16 * MIB);
    cluster.assert_refused(&["disk", "drain", &number, "--dry-run"], "does not fit");
    changes.iter().for_each(|change| cluster.assert_refused(change, "does not fit"));
    let disk = disk_of(&cluster, "chunk4");
    assert!(disk["label"] == "none" && disk["weight_percent"] == 100 && disk["state"] == "up", "{disk}");
    assert!(cluster.json(&["replicas", "list"])["folders"][0].is_null());

    fs::remove_file(ballast).expect("unlink");
    wait_until("the report of the free space", BOUND, || free() > 64 * MIB);
    cluster.assert_prints(changes[0], "may fail afterwards: 2 servers");
    cluster.kill9("chunk4");
    wait_until("the loss of the server", BOUND, || disk_of(&cluster, "chunk4")["state"] == "down");
    let disk = disk_of(&cluster, "chunk4");
    assert!(disk["label"] == "hdd" && disk["used_bytes"].is_null() && disk["free_bytes"].is_null(), "{disk}");
    cluster.assert_prints(&["disk", "list"], "unknown");
}
