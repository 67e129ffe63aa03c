//! Mounts behind thin and lossy links: they are slow, and nothing else. Others get all that they have written, and no call
//! fails while bytes move.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, FarMachine, Link, NEAR, OwnMount, Seed, Shape, own_network, random_bytes, size,
};

/// A call may be without progress for so long: less than what is written here takes.
const CALL_TIMEOUT_S: &str = "5";

fn write(path: &Path, bytes: &[u8], sync: bool) {
    let mut file = File::create(path).expect("create");
    file.write_all(bytes).expect("write");
    if sync {
        file.sync_all().expect("fsync");
    }
}

/// Writes on a far mount, reads nearby at once; and the other way round.
fn both_ways(link: Link, seed: Seed) {
    own_network();
    let machine = FarMachine::behind(link, seed);
    let cluster = DevCluster::with_shape(Shape { meta: 1, address: Some(NEAR), ..Shape::STANDARD.with_full_table() });
    let near = cluster.mount(1);
    let far = OwnMount::of_cluster(&cluster, &machine, "far", &["--call-timeout-s", CALL_TIMEOUT_S]);
    let mut bytes = random_bytes(&mut seed.rng(0), size(6, 6, 32) << 20);
    write(&far.point().join("closed"), &bytes, false);
    assert!(fs::read(near.join("closed")).expect("read") == bytes, "bytes are missing that were on their way");
    write(&far.point().join("synced"), &bytes, true);
    assert!(fs::read(near.join("synced")).expect("read") == bytes);
    bytes.reverse();
    write(&near.join("near"), &bytes, true);
    assert!(fs::read(far.point().join("near")).expect("read") == bytes);
}

#[test]
fn a_mount_behind_a_thin_link_is_slow_and_not_dead() {
    let link = Link { delay: Duration::from_millis(10), mbit: 8.0, lost_percent: 0.0 };
    both_ways(link, Seed::new("thin_link"));
}

#[test]
fn a_mount_behind_a_link_that_loses_packets_works() {
    let link = Link { delay: Duration::from_millis(2), mbit: 200.0, lost_percent: 1.0 };
    both_ways(link, Seed::new("lossy_link"));
}
