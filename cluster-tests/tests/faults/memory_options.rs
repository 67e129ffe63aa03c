//! Measures how the memory options raise the throughput of a mount whose requests each take 200 ms.
//!
//! Only the delay may limit the mount, even on two slow cores. The data therefore compresses to few packets, and writes
//! start from half of the default memory. Reads start from the default, because half of it gives one stream the same
//! window.

use std::fs::File;
use std::io::{Read, Write};
use std::ops::Range;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, FarMachine, Link, NEAR, OwnMount, Seed, Shape, own_network};

const MIB: usize = 1 << 20;
/// The MiB that open the windows, and those that are then timed. Both grow with the memory.
const FIRST: u32 = 64;
const TIMED: u32 = 192;

/// Returns one MiB of a stream. No two are equal, so no block is deduplicated or cached.
fn piece(stream: u32, number: u32) -> Vec<u8> {
    [stream.to_be_bytes(), number.to_be_bytes(), [7; 4], [7; 4]].concat().repeat(MIB / 16)
}

fn write(mut file: &File, stream: u32, pieces: Range<u32>) {
    for number in pieces {
        file.write_all(&piece(stream, number)).expect("write");
    }
    file.sync_all().expect("fsync");
}

fn read(mut file: &File, stream: u32, pieces: Range<u32>) {
    let mut bytes = vec![0; MIB];
    for number in pieces {
        file.read_exact(&mut bytes).expect("read");
        assert!(bytes == piece(stream, number), "wrong data in MiB {number}");
    }
}

fn mib_per_second(factor: u32, transfer: impl Fn(Range<u32>)) -> f64 {
    transfer(0..FIRST * factor);
    let begun = Instant::now();
    transfer(FIRST * factor..(FIRST + TIMED) * factor);
    f64::from(TIMED * factor) / begun.elapsed().as_secs_f64()
}

#[test]
fn four_times_the_memory_triples_the_throughput_of_a_distant_mount_in_time() {
    own_network();
    let link = Link { delay: Duration::from_millis(100), mbit: 10_000.0, lost_percent: 0.0 };
    let machine = FarMachine::behind(link, Seed::new("memory_options"));
    // Each block is stored once, and no server's queue of puts limits the mount.
    let cluster = DevCluster::with_shape(Shape { chunk: 6, address: Some(NEAR), ..Shape::of(1) });
    cluster.switch_defragmentation_off();
    write(&File::create(cluster.mount(1).join("read")).expect("create"), 0, 0..(FIRST + TIMED) * 4);
    let [small, large] = [1_u32, 4].map(|factor| {
        let flags = [format!("--dirty-limit-mib={}", 32 * factor), format!("--read-memory-mib={}", 96 * factor)];
        let name = format!("far{factor}");
        let far = OwnMount::of_cluster(&cluster, &machine, &name, &flags.each_ref().map(String::as_str));
        let target = File::create(far.point().join(&name)).expect("create");
        let writes = mib_per_second(factor, |pieces| write(&target, factor, pieces));
        let source = File::open(far.point().join("read")).expect("open");
        let reads = mib_per_second(factor, |pieces| read(&source, 0, pieces));
        eprintln!("{flags:?}: writes {writes:.1} MiB/s, reads {reads:.1} MiB/s");
        (writes, reads)
    });
    let (writes, reads) = (large.0 / small.0, large.1 / small.1);
    eprintln!("four times the memory: writes {writes:.2} times as fast, reads {reads:.2} times");
    assert!(writes >= 3.0 && reads >= 3.0, "MiB/s of writes and reads: {small:?}, then {large:?}");
}
