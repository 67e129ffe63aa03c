//! The servers work on ext4, XFS and btrfs: data survives a restart, and deleted data frees space that `statvfs` shows.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use cairn_chunk::block_store::disk::Disk;
use cairn_chunk::block_store::file_disk::FileDisk;
use cairn_chunk::block_store::options::Threads;
use cairn_chunk::block_store::{DiskStore, PreparedBlock, ReadOutcome, StoreOptions};
use cairn_cluster_tests::harness::{
    DevCluster, FileSystem, LoopDisk, Seed, Shape, program, run, said, size, sync, wait_until,
};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{DiskUuid, Generation, PoolId};
use cairn_proto::protocol::chunk::{Encoding, PutOutcome};
use futures::FutureExt;
use rand::RngExt;

const MIB: u64 = 1 << 20;
const BOUND: Duration = Duration::from_secs(120);
/// What the segment that grows, the index and the records of a file system may add to a measurement.
const TOLERANCE: u64 = 16 * MIB;

fn random(seed: &Seed, number: usize, bytes: u64) -> Vec<u8> {
    let mut data = vec![0; bytes as usize];
    seed.rng(number as u64).fill(&mut data[..]);
    data
}

/// Each file system holds one metadata server and one replica of all data.
#[test]
fn data_survives_a_restart_and_deleted_data_frees_space() {
    let (seed, count) = (Seed::new("file_systems"), size(84, 84, 700));
    let (mut meta, mut chunk) = (Vec::new(), Vec::new());
    let cluster = DevCluster::on_data(Shape::STANDARD, |data, _| {
        for (number, file_system) in (1..).zip(FileSystem::ALL) {
            meta.push(LoopDisk::mount(file_system, 2048, &data.join(format!("meta{number}"))));
            chunk.push(LoopDisk::mount(file_system, 2048, &data.join(format!("chunk{number}"))));
        }
    });
    // Declared after the cluster, so they are unmounted before it looks for leftovers.
    let (meta, chunk) = (meta, chunk);
    let path = |number: usize| cluster.mount(1).join(number.to_string());
    let check = |number: usize| {
        assert!(fs::read(path(number)).expect("read") == random(&seed, number, MIB), "file {number} has changed");
    };
    let restart = || {
        cluster.wait_healthy();
        cluster.down();
        meta.iter().chain(&chunk).for_each(LoopDisk::remount);
        cluster.up();
    };
    (0..count).for_each(|number| fs::write(path(number), random(&seed, number, MIB)).expect("write"));
    sync(cluster.mount(1));
    for (server, file_system) in cluster.chunk_servers().iter().zip(FileSystem::ALL) {
        wait_until(&format!("direct writes on {file_system:?}"), BOUND, || {
            cluster.direct_bytes(server) >= count as u64 * MIB / 2
        });
    }
    restart();
    (0..count).for_each(check);

    let before: Vec<u64> = chunk.iter().map(LoopDisk::used_bytes).collect();
    let (kept, removed): (Vec<usize>, Vec<usize>) = (0..count).partition(|number| number % 7 == 3);
    removed.iter().for_each(|number| fs::remove_file(path(*number)).expect("unlink"));
    for (index, file_system) in FileSystem::ALL.into_iter().enumerate() {
        let freed = || before[index].saturating_sub(chunk[index].used_bytes());
        wait_until(&format!("the space of removed files on {file_system:?}"), BOUND, || {
            freed() + TOLERANCE >= removed.len() as u64 * MIB
        });
        let counter = |name| cluster.counter(&format!("chunk{}", index + 1), name, "") as u64;
        let returned = counter("cairn_chunk_returned_bytes_total");
        let (freed, copied) = (freed(), counter("cairn_chunk_rewritten_bytes_total"));
        eprintln!("{file_system:?}: {freed} bytes freed, {returned} counted as returned, {copied} copied");
        assert!(returned <= freed + copied + TOLERANCE, "{file_system:?} counts space that is not free");
    }
    restart();
    kept.into_iter().for_each(check);
    // A read would hide a lost replica, so each server must still have its own.
    let status = cluster.status();
    assert!(status.nodes.iter().flat_map(|node| &node.disks).all(|disk| disk.blocks >= count as u64 / 7), "{status:?}");
    assert_eq!(status.damaged_blocks(), 0);
    cluster.down();
}

/// Blocks that were written together share an extent, which btrfs keeps while any of them is left.
#[test]
fn a_full_btrfs_disk_has_room_again_after_scattered_deletes() {
    const BLOCK_BYTES: u64 = 128 << 10;
    let (seed, point) = (Seed::new("full btrfs"), tempfile::tempdir().expect("directory"));
    let disk = LoopDisk::mount(FileSystem::Btrfs, 256, point.path());
    let options = StoreOptions { threads: Threads::Callers, ..StoreOptions::default() };
    let segments = Arc::new(FileDisk::new(point.path()));
    let store = DiskStore::open(segments, &point.path().join("index"), DiskUuid(1), options).expect("the disk opens");
    let block = |number: usize| {
        let data = random(&seed, number, BLOCK_BYTES);
        let name = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&data) };
        PreparedBlock::check(name, Encoding::Plain, BLOCK_BYTES as u32, data.into())
            .expect("it has this hash")
            .for_application(false)
    };
    let mut stored = Vec::new();
    loop {
        let batch: Vec<PreparedBlock> = (stored.len()..stored.len() + 16).map(block).collect();
        let outcomes = store.put(batch.clone()).now_or_never().expect("it is done on this thread");
        let durable = batch.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == PutOutcome::Durable);
        stored.extend(durable.map(|(block, _)| block.block()));
        assert_eq!(store.failure(), None);
        if outcomes.contains(&PutOutcome::NoSpace) {
            break;
        }
    }
    let (before, full) = (disk.used_bytes(), store.report());
    assert!(
        full.room_bytes + 2 * MIB >= full.reserve_bytes,
        "btrfs counts writes late, but the reserve is kept: {full:?}"
    );
    let removed: Vec<BlockId> = stored.iter().copied().step_by(3).collect();
    let removed_bytes = removed.len() as u64 * BLOCK_BYTES;
    assert!(removed_bytes > 16 * MIB, "the disk took only {} blocks", stored.len());
    store.delete(&removed, Generation(2)).expect("delete");
    let freed = before.saturating_sub(disk.used_bytes());
    eprintln!("{removed_bytes} bytes removed, {freed} freed, {:?}", store.report());
    assert!(freed >= removed_bytes * 2 / 5, "{freed} of {removed_bytes} bytes were freed");
    assert_eq!(store.put(vec![block(usize::MAX)]).now_or_never(), Some(vec![PutOutcome::Durable]));
    for name in stored.iter().filter(|name| !removed.contains(name)) {
        let ReadOutcome::Found { data, .. } = store.read(name, 0, u32::MAX) else { panic!("{name} is lost") };
        assert_eq!(BlockHash::of(&data), name.hash);
    }
}

fn subvolume(path: PathBuf) -> PathBuf {
    run(Command::new("btrfs").args(["-q", "subvolume", "create"]).arg(&path));
    path
}

#[test]
fn subvolumes_of_one_btrfs_file_system_are_one_device() {
    let directory = tempfile::tempdir().expect("directory");
    let points = ["first", "second"].map(|name| directory.path().join(name));
    let disks = points.each_ref().map(|point| LoopDisk::mount(FileSystem::Btrfs, 128, point));
    let [one, two, other] = [points[0].join("one"), points[0].join("two"), points[1].join("other")].map(subvolume);

    let file_system = |path: &Path| FileDisk::new(path).space().expect("statvfs").file_system;
    assert_eq!(file_system(&one), file_system(&two), "they share one write reserve");
    assert_ne!(file_system(&one), file_system(&other));

    let writes = || FileDisk::new(&one).device_writes().expect("the device has counters");
    let before = writes();
    fs::write(points[0].join("file"), [1; 8192]).expect("write");
    assert!(disks[0].used_bytes() > 0 && writes() > before, "the counters show writes outside of the subvolume");

    let (server, data) = (directory.path().join("a-chunk.toml"), directory.path().join("data"));
    fs::create_dir(&data).expect("directory");
    let config = format!(
        "name = \"a-chunk\"\ndata = {data:?}\ndisks = [{one:?}]\nlisten = \"127.0.0.1:1\"\nmetadata = [\"127.0.0.1:1\"]\n\
         [identity]\nca = \"ca.pem\"\ncertificate = \"c.pem\"\nkey = \"c.key\"\n"
    );
    fs::write(&server, config).expect("write");
    let add = |disk: &Path| {
        let mut command = Command::new(program("cairnctl"));
        said(command.args(["disk", "add", "--no-start", "--server"]).arg(&server).arg(disk))
    };
    let (code, text) = add(&two);
    assert!(code != 0 && text.contains("--same-disk"), "{text}");
    let (code, text) = add(&other);
    assert_eq!(code, 0, "{text}");
}
