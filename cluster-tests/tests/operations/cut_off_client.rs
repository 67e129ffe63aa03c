//! A firewall keeps one client from one chunk server.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, FarMachine, Link, NEAR, OwnMount, Seed, Shape, cairnctl, ip, own_network, random_bytes, wait_for,
    wait_until, write_synced,
};
use serde_json::json;

const BOUND: Duration = Duration::from_secs(60);

#[test]
fn join_and_status_name_the_chunk_server_that_a_client_cannot_reach() {
    let seed = Seed::new("cut_off_client");
    own_network();
    let machine = FarMachine::behind(Link { delay: Duration::ZERO, mbit: 1000.0, lost_percent: 0.0 }, seed);
    let cluster = DevCluster::with_shape(Shape { meta: 1, address: Some(NEAR), ..Shape::STANDARD });
    cluster.enable_joining();
    let address = cluster.settings("chunk2").listen.expect("an address");
    let firewall = |verb| ip(&format!("rule {verb} to 198.51.100.2 ipproto udp sport {} blackhole", address.port()));
    firewall("add");

    let (token, point) = (cluster.administer(&["token", "create", "--for", "mount"]), cluster.outside().join("joined"));
    let token = token.lines().next().expect("the token");
    fs::create_dir(&point).expect("mkdir");
    let mut join = cairnctl(&["join", token, "--no-start", "--name", "far", "--mount"]);
    join.arg(point).arg("--config-dir").arg(cluster.outside().join("etc")).stdout(Stdio::piped());
    let joined = machine.start(join).wait_with_output().expect("it is ours");
    let said = String::from_utf8_lossy(&joined.stdout);
    assert!(joined.status.success() && said.contains(&format!("the chunk server chunk2 at {address}")), "{said}");

    let far = OwnMount::of_cluster(&cluster, &machine, "far", &["--local-files=false", "--op-limit=5000"]);
    let mut rng = seed.rng(0);
    let status = wait_for("the report of the client", BOUND, || {
        write_synced(far.point().join("file"), random_bytes(&mut rng, 100_000));
        Some(cluster.json(&["status"])).filter(|status| status["cut_off"][0].is_object())
    });
    let servers = status["cut_off"][0]["servers"].as_array().expect("a list");
    assert!(servers.contains(&json!({"name": "chunk2", "address": address.to_string()})), "{status}");
    assert!(status["health"].to_string().contains("client-cut-off"), "{status}");
    cluster.assert_prints(&["session", "list"], "op limit 5000/s");

    firewall("del");
    wait_until("the end of the finding", BOUND, || cluster.json(&["status"])["cut_off"] == json!([]));
}
