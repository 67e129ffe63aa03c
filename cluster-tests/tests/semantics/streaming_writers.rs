//! Programs on three mounts write their own parts of one file at the same time, as a checkpoint does.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Barrier;

use cairn_cluster_tests::harness::{DevCluster, Seed, size};
use rand::Rng;

const PIECE_BYTES: usize = 64 << 10;

#[test]
fn every_mount_reads_the_parts_that_all_mounts_have_written() {
    let cluster = DevCluster::shared();
    let mounts = [cluster.mount(1), cluster.add_mount(), cluster.add_mount()];
    // The parts end in the middle of a page and of a block.
    let part_bytes = size(10, 40, 200) * (1 << 20) + 1234;
    let mut expected = vec![0; mounts.len() * part_bytes];
    let mut rng = Seed::new("streaming_writers").rng(0);
    for (name, length) in [("growing", 0), ("preallocated", expected.len())] {
        rng.fill_bytes(&mut expected);
        File::create(mounts[0].join(name)).expect("create").set_len(length as u64).expect("truncate");
        let files = mounts.each_ref().map(|mount| File::options().write(true).open(mount.join(name)).expect("open"));
        let start = Barrier::new(files.len());
        std::thread::scope(|scope| {
            for ((file, part), first) in files.iter().zip(expected.chunks(part_bytes)).zip((0..).step_by(part_bytes)) {
                let start = &start;
                scope.spawn(move || {
                    start.wait();
                    for (piece, offset) in part.chunks(PIECE_BYTES).zip((first..).step_by(PIECE_BYTES)) {
                        file.write_all_at(piece, offset).expect("write");
                    }
                });
            }
        });
        // Nobody has synced or closed the file.
        for mount in &mounts {
            assert_eq!(mount.join(name).metadata().expect("stat").len(), expected.len() as u64);
            assert!(std::fs::read(mount.join(name)).expect("read") == expected, "{name} differs on {mount:?}");
        }
    }
}
