//! All machines of a cluster move to another network, by the steps of the manual.

use std::fs;

use cairn_cluster_tests::harness::{Seed, random_bytes, wait_for, write_synced};

use crate::machines::{BOUND, Machines, failed};

#[test]
fn all_machines_move_to_another_network_with_their_data() {
    let (mut machines, mut rng) = (Machines::with_cluster(3), Seed::new("moving").rng(0));
    for machine in [2, 3] {
        machines.join(machine, &machines.token(&["--for", "server"]));
    }
    let mount = machines.mount(4, &machines.token(&["--for", "mount"]));
    let (old, new) = (random_bytes(&mut rng, 100_000), random_bytes(&mut rng, 100_000));
    write_synced(mount.join("old"), &old);
    machines.wait_healthy();

    machines.move_to_another_network(4);
    for (machine, kind) in (1..=3).flat_map(|machine| [(machine, "meta"), (machine, "chunk")]) {
        machines.start(&format!("cairn-{kind} --config {}", machines.config(machine, kind).display()));
    }
    let health = wait_for("three servers that wait for a confirmation", BOUND, || {
        let status = machines.json(&["status"]);
        let waiting = status["refused"].as_array()?.iter().filter(|server| !server["moved_from"].is_null());
        (waiting.count() == 3).then(|| status["health"].to_string())
    });
    assert!(health.contains("node moved") && !health.contains("delete them"), "{health}");
    assert!(failed(&machines.administrator(&["node", "moved", "m1-meta"])).contains("no chunk server has this name"));
    let said = machines.administer(&["node", "moved"]);
    assert_eq!([said.matches("has moved from").count(), said.matches("no block is missing").count()], [3, 3], "{said}");
    machines.wait_healthy();
    assert!(machines.administer(&["node", "moved"]).contains("No chunk server is waiting"));

    machines.mount_again(4);
    write_synced(mount.join("new"), &new);
    assert!(fs::read(mount.join("old")).expect("read") == old);
}
