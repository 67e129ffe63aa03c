//! File contents beyond the limits on extents, messages and request slots.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Barrier;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, open, size, wait_until};
use cairn_proto::tunables::Tunables;
use rand::RngExt;

const LIMITS: Tunables = Tunables::PRODUCTION;

fn read_at(file: &File, offset: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).expect("read");
    bytes
}

#[test]
fn a_sparse_file_has_its_data_in_every_window() {
    let cluster = DevCluster::shared();
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let window = LIMITS.extent_window_bytes;
    let offsets = [0, window + 1, 2 * window - 2, 40 * window];
    let file = open(&one.join("sparse"));
    offsets.iter().for_each(|offset| file.write_all_at(b"data", *offset).expect("write"));
    file.sync_all().expect("fsync");
    let seen = File::open(two.join("sparse")).expect("open");
    for offset in offsets {
        assert_eq!(read_at(&seen, offset, 4), b"data", "at {offset}");
    }
}

#[test]
fn more_tiny_writes_than_a_commit_has_extents_are_all_stored() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let count = LIMITS.extents_per_message + 1;
    let scatter = |name: &str| {
        let file = open(&one.join("directory").join(name));
        (0..count as u64).for_each(|number| file.write_all_at(b"x", 2 * number).expect("write"));
        file
    };
    let stored = |name: &str| {
        let bytes = fs::read(two.join("directory").join(name)).expect("read");
        bytes.iter().filter(|byte| **byte == b'x').count()
    };
    fs::create_dir(one.join("directory")).expect("mkdir");
    // The periodic flush may split the writes of a round.
    for round in 0..3 {
        let (synced, renamed) = (format!("synced{round}"), format!("renamed{round}"));
        scatter(&synced).sync_all().expect("fsync");
        fs::write(one.join("directory").join(&renamed), b"old").expect("write");
        drop(scatter("new"));
        fs::rename(one.join("directory/new"), one.join("directory").join(&renamed)).expect("rename");
        assert_eq!((stored(&synced), stored(&renamed)), (count, count));
    }
}

#[test]
fn clients_with_more_threads_than_slots_take_files_from_each_other() {
    let rounds = size(3, 6, 6);
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mounts = [cluster.mount(1), cluster.add_mount()];
    let threads = usize::from(LIMITS.session_slots) * 7 / 4;
    let open_all = |mount: &Path| (0..2 * threads).map(|name| open(&mount.join(name.to_string()))).collect::<Vec<_>>();
    let files = [open_all(&mounts[0]), open_all(&mounts[1])];
    for round in 0..rounds {
        let start = &Barrier::new(2 * threads);
        std::thread::scope(|scope| {
            for number in 0..2 * threads {
                let file = &files[(number / threads + round) % 2][number];
                scope.spawn(move || {
                    start.wait();
                    file.write_all_at(b"x", round as u64).expect("write");
                });
            }
        });
        // A file is no longer contended after 0.1 s, and its next writer gets the exclusive lease.
        std::thread::sleep(Duration::from_millis(300));
    }
    for file in files.iter().flatten() {
        file.sync_all().expect("fsync");
        assert_eq!(read_at(file, 0, rounds), vec![b'x'; rounds]);
    }
}

#[test]
fn an_open_file_with_several_pages_of_extents_is_readable_after_a_conversion() {
    let cluster = DevCluster::with_shape(Shape { chunk: 2, ..Shape::of(1) });
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    fs::create_dir(one.join("directory")).expect("mkdir");
    // More than a page of extents without blocks, followed by one block.
    let mut expected = vec![0; 2 * (LIMITS.extents_per_message + 100)];
    let file = open(&one.join("directory/log"));
    file.set_len(expected.len() as u64).expect("truncate");
    for offset in (0..expected.len() as u64).step_by(2) {
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), offset, 1).expect("fallocate");
    }
    let mut block = vec![0; 20_000];
    Seed::new("conversion").rng(0).fill(&mut block[..]);
    file.write_all_at(&block, expected.len() as u64).and_then(|()| file.sync_all()).expect("write");
    expected.extend(block);
    drop(file);

    // Without O_DIRECT, the kernel would retry a failed read in single pages, each with few extents.
    let seen = File::options().read(true).custom_flags(libc::O_DIRECT).open(two.join("directory/log")).expect("open");
    rustix::fs::seek(&seen, rustix::fs::SeekFrom::Data(0)).expect("the client learns all extents");
    cluster.administer(&["replicas", "set", "--wait", "/directory", "2"]);
    wait_until("the deletion of the old block", Duration::from_secs(90), || cluster.status().blocks() == 2);
    assert!(read_at(&seen, 0, expected.len()) == expected);
}
