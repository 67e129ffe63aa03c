//! Mounts behind thin and lossy links: they are slow, and nothing else. Others get all that they have written, and no call
//! fails while bytes move.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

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

fn seconds(work: impl FnOnce()) -> f64 {
    let begun = Instant::now();
    work();
    begun.elapsed().as_secs_f64()
}

#[test]
fn more_memory_delays_no_first_read_fsync_or_recall_on_a_slow_link_in_time() {
    own_network();
    let seed = Seed::new("memory_on_slow_link");
    let machine = FarMachine::behind(Link { delay: Duration::from_millis(10), mbit: 80.0, lost_percent: 0.0 }, seed);
    let cluster = DevCluster::with_shape(Shape { meta: 1, address: Some(NEAR), ..Shape::STANDARD });
    let (near, mut dice) = (cluster.mount(1), seed.rng(0));
    write(&near.join("read"), &random_bytes(&mut dice, 64 << 20), true);
    let mount = |name: &str, factor: usize| {
        let flags = [format!("--dirty-limit-mib={}", 64 * factor), format!("--read-memory-mib={}", 96 * factor)];
        OwnMount::of_cluster(&cluster, &machine, name, &flags.each_ref().map(String::as_str))
    };
    // A single first read varies by a third, so new mounts of both kinds take turns.
    let reads = [0, 1, 2, 3, 4, 5, 6].map(|round| {
        [1, 4].map(|factor| {
            let far = mount(&format!("reader{factor}-{round}"), factor);
            let (mut file, mut start) = (File::open(far.point().join("read")).expect("open"), vec![0; 8 << 20]);
            seconds(|| file.read_exact(&mut start).expect("read"))
        })
    });
    eprintln!("first reads with the usual and the larger memory: {reads:.2?}");
    let [usual, larger] = [(0, 1), (1, 4)].map(|(kind, factor)| {
        let name = format!("far{factor}");
        let far = mount(&name, factor);
        let read = reads.iter().map(|round| round[kind]).sum::<f64>() / reads.len() as f64;
        let bytes = random_bytes(&mut dice, 128 << 20);
        let (synced, recalled) = bytes.split_at(48 << 20);
        let fsync = seconds(|| write(&far.point().join(format!("{name}-synced")), synced, true));
        let mut open = File::create(far.point().join(&name)).expect("create");
        open.write_all(recalled).expect("write");
        let recall = seconds(|| assert_eq!(fs::metadata(near.join(&name)).expect("stat").len(), 80 << 20));
        eprintln!("{name}: first 8 MiB {read:.2} s, 48 MiB with fsync {fsync:.2} s, recall {recall:.2} s");
        assert!(recall < 10.0, "the buffers must drain within an exclusive lease");
        [read, fsync]
    });
    assert!(usual.into_iter().zip(larger).all(|(usual, larger)| larger < 1.25 * usual), "{usual:?} {larger:?}");
}
