//! Direct writes to segments on real file systems: which ones take them, what readers see, and what a full disk and a
//! power loss leave behind.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_chunk::block_store::disk::{Disk, SegmentFile, SegmentId};
use cairn_chunk::block_store::file_disk::FileDisk;
use cairn_cluster_tests::harness::{
    EncryptedDisk, FileSystem, LoopDisk, Policy, PowerLossHost, Raise, Seed, SmallDisks, random_bytes, run,
};
use rand::RngExt;
use rand::rngs::StdRng;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

const SEGMENT: SegmentId = SegmentId(1);
/// Direct writes cover whole units of this many bytes.
const UNIT: usize = 64 << 10;

/// A segment, and the bytes that were appended to it successfully.
struct Model {
    disk: FileDisk,
    file: Arc<dyn SegmentFile>,
    bytes: Vec<u8>,
    rng: StdRng,
}

impl Model {
    fn new(directory: &Path) -> Self {
        let disk = FileDisk::new(directory);
        let file = disk.create(SEGMENT).expect("create");
        disk.sync_directory().expect("fsync");
        Self { disk, file, bytes: Vec::new(), rng: Seed::new("direct I/O").rng(0) }
    }

    /// Appends random bytes in random pieces, without a sync. Returns the number of bytes that were written directly.
    fn append(&mut self, length: usize) -> io::Result<usize> {
        let data = random_bytes(&mut self.rng, length);
        let pieces: Vec<IoSlice<'_>> = data.chunks(self.rng.random_range(100..=200_000)).map(IoSlice::new).collect();
        let direct = self.file.write_direct_at(self.bytes.len() as u64, &pieces)?;
        self.bytes.extend(data);
        Ok(direct as usize)
    }

    /// Checks the file in the page cache, and then on the device.
    fn check(&self) {
        for place in ["in the page cache", "on the device"] {
            assert!(self.file.read_at(0, self.bytes.len()).expect("read") == self.bytes, "wrong bytes {place}");
            self.file.settle().expect("settle");
        }
    }
}

/// Appends with every pair of interesting alignments for the head and the tail. Half of the writes overwrite cached
/// zeros, as after a small batch. Meanwhile another descriptor reads ahead into the range that is being written.
fn appends_match_the_model(directory: &Path, is_direct: bool) {
    const EDGES: [usize; 6] = [0, 64, 512, 4096, 4096 + 64, UNIT - 64];
    let mut model = Model::new(directory);
    let shared = File::from(model.disk.share(SEGMENT).expect("open"));
    let (end, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Raise(&stop);
        scope.spawn(|| {
            let mut buffer = vec![0; 4 * UNIT];
            while !stop.load(Ordering::Relaxed) {
                shared.read_at(&mut buffer, end.load(Ordering::Relaxed)).expect("read");
                std::thread::yield_now();
            }
        });
        for (round, (head, tail)) in EDGES.into_iter().flat_map(|head| EDGES.map(|tail| (head, tail))).enumerate() {
            let filler = (2 * UNIT - head - model.bytes.len() % UNIT) % UNIT;
            assert_eq!(model.append(filler).expect("write"), 0);
            let start = model.bytes.len();
            if round % 2 == round / EDGES.len() % 2 {
                model.file.write_at(start as u64, &[IoSlice::new(&vec![0; 4 * UNIT])]).expect("write");
            }
            model.file.sync_data().expect("fdatasync");
            end.store(start as u64, Ordering::Relaxed);
            // The last write is larger than the buffer.
            let middle = UNIT * if round + 1 == EDGES.len().pow(2) { 100 } else { 1 + round % 5 };
            let direct = model.append(head + middle + tail).expect("write");
            model.file.sync_data().expect("fdatasync");
            assert_eq!(direct, if is_direct { middle } else { 0 }, "head {head}, tail {tail}");
            let mut found = vec![0; model.bytes.len() - start];
            shared.read_exact_at(&mut found, start as u64).expect("read");
            assert!(found == model.bytes[start..], "stale bytes with head {head} and tail {tail}");
        }
    });
    model.check();
}

#[test]
fn supported_file_systems_take_direct_writes_and_report_a_full_disk() {
    for file_system in FileSystem::ALL {
        eprintln!("{file_system:?}");
        let point = tempfile::tempdir().expect("directory");
        let _disk = LoopDisk::mount(file_system, 320, point.path());
        appends_match_the_model(point.path(), true);
        FileDisk::new(point.path()).remove(SEGMENT).expect("unlink");
        a_full_disk_keeps_what_was_written(point.path());
    }
}

/// Each write needs two system calls, so the disk may fill up in the first or in the second.
fn a_full_disk_keeps_what_was_written(directory: &Path) {
    const LENGTH: usize = (7 << 20) + 64;
    let other = File::create(directory.join("other")).expect("create");
    rustix::fs::syncfs(&other).expect("syncfs");
    let mut model = Model::new(directory);
    let taken = model.disk.space().expect("statvfs").free_bytes - (12 << 20);
    rustix::fs::fallocate(&other, rustix::fs::FallocateFlags::empty(), 0, taken).expect("fallocate");
    assert!(model.append(LENGTH).expect("the first write fits") > 0);
    let error = loop {
        model.file.sync_data().expect("fdatasync");
        assert!(model.bytes.len() < 320 << 20, "the disk never fills up");
        if let Err(error) = model.append(LENGTH) {
            break error;
        }
    };
    assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    model.file.truncate(model.bytes.len() as u64).expect("truncate");
    model.check();
    other.set_len(0).expect("truncate");
    rustix::fs::syncfs(&other).expect("syncfs");
    assert!(model.append(LENGTH).expect("there is space again") > LENGTH - 2 * UNIT);
    model.check();
}

#[test]
fn encrypted_directories_take_direct_writes_if_the_kernel_offers_them() {
    let disk = EncryptedDisk::create();
    let directory = disk.encrypt("encrypted", 0, Policy::V2);
    appends_match_the_model(&directory, disk.offers_direct_io("encrypted"));
}

/// ext4 accepts `O_DIRECT` in this mode and ignores it. Only `statx` reveals that.
#[test]
fn ext4_with_journaled_data_uses_the_page_cache() {
    let point = tempfile::tempdir().expect("directory");
    let disk = LoopDisk::mount(FileSystem::Ext4, 64, point.path());
    disk.remount_with("data=journal");
    let mut model = Model::new(point.path());
    assert_eq!(model.append(4 * UNIT).expect("write"), 0);
    model.check();
}

#[test]
fn compressed_directories_and_file_systems_use_the_page_cache() {
    let point = tempfile::tempdir().expect("directory");
    let _disk = LoopDisk::mount(FileSystem::Btrfs, 128, point.path());
    let direct_bytes = |name: &str, prepare: &mut Command| {
        fs::create_dir(point.path().join(name)).expect("mkdir");
        run(prepare.current_dir(point.path()));
        let mut model = Model::new(&point.path().join(name));
        let direct = model.append(4 * UNIT).expect("write");
        model.check();
        direct
    };
    assert_eq!(direct_bytes("plain", Command::new("chattr").args(["-c", "plain"])), 4 * UNIT);
    assert_eq!(direct_bytes("attribute", Command::new("chattr").args(["+c", "attribute"])), 0);
    assert_eq!(direct_bytes("option", Command::new("mount").args(["-o", "remount,compress"]).arg(point.path())), 0);
}

/// tmpfs accepts `O_DIRECT` and ignores it, and ramfs refuses it with EINVAL.
#[test]
fn file_systems_in_memory_use_the_page_cache() {
    let directory = tempfile::tempdir().expect("directory");
    let _tmpfs = SmallDisks::mount(directory.path(), &["tmpfs".to_owned()], 64);
    let point = directory.path().join("tmpfs/ramfs");
    appends_match_the_model(&directory.path().join("tmpfs"), false);
    // After a failure, this mount is detached together with the tmpfs.
    fs::create_dir(&point).expect("mkdir");
    mount("cairn-ramfs", &point, "ramfs", MountFlags::empty(), c"").expect("mounted tests run as root");
    appends_match_the_model(&point, false);
    unmount(&point, UnmountFlags::DETACH).expect("it is mounted");
}

/// The power-loss layer treats direct writes like a device with a volatile cache: they need a sync too.
#[test]
fn a_power_loss_tears_only_the_direct_write_that_was_not_synced() {
    let directory = tempfile::tempdir().expect("directory");
    let mut layer = PowerLossHost::start(directory.path(), &directory.path().join("backing"), &["disk"]);
    let (mut model, mut lost) = (Model::new(&directory.path().join("disk")), 0);
    for seed in 0..8 {
        assert!(model.append(4 * UNIT + 64).expect("write") >= 3 * UNIT);
        model.file.sync_data().expect("fdatasync");
        let synced = model.bytes.len();
        assert!(model.append(4 * UNIT).expect("write") >= 3 * UNIT);
        let loss = layer.lose_power(seed);
        assert_eq!(loss.bytes_kept + loss.bytes_lost, 4 * UNIT as u64, "no earlier byte was written again");
        lost += loss.bytes_lost;
        model.bytes.truncate(synced);
        model.file = model.disk.open(SEGMENT).expect("open");
        model.check();
        model.file.truncate(synced as u64).expect("truncate");
    }
    assert!(lost > 4 * UNIT as u64, "the power losses took only {lost} bytes");
    drop(model);
    assert!(layer.stop());
}
