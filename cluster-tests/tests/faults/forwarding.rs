//! A mount that reaches its chunk servers over the network sends each large block once, even while a server is down.

use std::fs::{self, File};
use std::io::Write;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Seed, Shape, free_address, http, own_loopback, random_bytes};

const LENGTH: usize = 32 << 20;

#[test]
fn a_large_file_crosses_the_clients_link_once() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let (address, seed) = (free_address(own_loopback()), Seed::new("forwarding"));
    let flags = ["--local-files=false", "--metrics", &address.to_string()];
    let remote = OwnMount::nearby(&cluster, "remote", &cluster.config("mount1"), &flags);
    let sent = || {
        let (_, metrics) = http(address, "GET", "/metrics").expect("the mount has metrics");
        let value = metrics.lines().find_map(|line| line.strip_prefix("cairn_mount_put_bytes_total"));
        value.and_then(|value| value.rsplit(' ').next()).map_or(0.0, |bytes| bytes.parse().expect("a number"))
    };
    let write = |name: &str, stream| {
        let (bytes, before): (_, f64) = (random_bytes(&mut seed.rng(stream), LENGTH), sent());
        let mut file = File::create(remote.point().join(name)).expect("create");
        file.write_all(&bytes).expect("write");
        file.sync_all().expect("fsync");
        // The metric includes the few blocks that were addressed to a dead first owner.
        let copies = (sent() - before) / LENGTH as f64;
        assert!((1.0..=1.5).contains(&copies), "{name}: {copies} copies were sent");
        bytes
    };
    let healthy = write("healthy", 0);
    cluster.kill9("chunk1");
    let degraded = write("degraded", 1);
    for (name, bytes) in [("healthy", healthy), ("degraded", degraded)] {
        assert!(fs::read(cluster.mount(1).join(name)).expect("read") == bytes, "{name}");
    }
}
