//! A cluster begins on one machine with one replica, grows to three, and then does without its first machine.
//! Another one shrinks.

use std::fs::{self, File};
use std::io::Write;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, cairnctl, random_bytes, run, wait_until, write_synced};
use serde_json::json;

use crate::machines::{BOUND, Machines};

#[test]
fn a_cluster_grows_from_one_machine_to_three() {
    let (mut machines, mut rng) = (Machines::with_cluster(1), Seed::new("growing").rng(0));
    let mount = machines.mount(4, &machines.token(&["--for", "mount"]));
    let old = random_bytes(&mut rng, 100_000);
    write_synced(mount.join("old"), &old);
    for (machine, notice) in [(2, "even-metadata-servers"), (3, "one-replica")] {
        machines.join(machine, &machines.token(&["--for", "server"]));
        let said = fs::read_to_string(machines.path(&format!("m{machine}.txt"))).expect("the output of join");
        assert_eq!(said.contains("Warning: with two metadata servers"), machine == 2, "{said}");
        wait_until(notice, BOUND, || machines.json(&["status"])["health"].to_string().contains(notice));
    }

    machines.administer(&["replicas", "set", "--wait", "/", "3"]);
    let may_stop = ["node", "may-stop", "m1-meta", "m1-chunk"];
    wait_until("the permission to stop", BOUND, || machines.administrator(&may_stop).status.success());
    let status = machines.json(&["status"]);
    assert_eq!(status["may_fail"], json!({"servers": 1, "domains": 1, "metadata_servers": 1, "chunk_servers": 2}));
    assert_eq!([&status["replicas"], &status["copies"]["fewest"]], [3, 3], "{status}");

    machines.stop(&machines.config(1, "meta"));
    machines.stop(&machines.config(1, "chunk"));
    // A deleted file has no directory, so its blocks go to the fallback pool.
    let mut deleted = File::create(mount.join("deleted")).expect("create");
    fs::remove_file(mount.join("deleted")).expect("unlink");
    for _ in 0..20 {
        deleted.write_all(&random_bytes(&mut rng, 100_000)).expect("write");
        deleted.sync_all().expect("fsync");
    }
    assert!(fs::read(mount.join("old")).expect("read") == old);
    let text = run(cairnctl(&["status", "--config"]).arg(machines.config(2, "meta")));
    assert!(text.contains("data      3 replicas") && !text.contains("writes wait"), "{text}");
}

#[test]
fn a_cluster_that_has_shrunk_cannot_return_to_its_first_factor() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    cluster.administer(&["replicas", "set", "--wait", "/", "2"]);
    cluster.administer(&["node", "drain", "--wait", "chunk3"]);
    cluster.assert_refused(&["replicas", "set", "/", "3"], "add chunk servers first");
    cluster.assert_refused(&["replicas", "unset", "/"], "add chunk servers first");
    cluster.administer(&["node", "undrain", "chunk3"]);
    cluster.administer(&["replicas", "unset", "/"]);
}
