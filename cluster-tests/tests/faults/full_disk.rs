//! The disks fill up while two mounts write: whatever a write, an fsync or a close said, stays true. What
//! returned success is there, on the other mount, too; what was refused with ENOSPC changed nothing.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, FileSystem, LoopDisk, Seed, Shape, random_bytes, wait_until, write_synced,
};
use rand::RngExt;
use rand::rngs::StdRng;

/// Size of each chunk server's file system: a reserve of 40 MiB, so 20 MiB of grants.
const DISK_MIB: u32 = 160;
/// The size of an ext4 image of which about as much is available, after the journal and the blocks reserved for root.
const EXT4_MIB: u64 = 190;
/// Refused writes of each writer before it ends.
const REFUSALS: usize = 25;
/// Longest wait for a condition.
const BOUND: Duration = Duration::from_secs(60);
const WRITERS_PER_MOUNT: u64 = 2;

/// A file, and what must be in it.
struct Model {
    path: PathBuf,
    file: File,
    bytes: Vec<u8>,
}

/// What one writer did.
struct Written {
    files: Vec<Model>,
    refused: usize,
}

impl Model {
    /// Writes at random, once; what was refused must have changed nothing. Answers whether it was.
    fn write(&mut self, rng: &mut StdRng, at: u64, length: usize) -> bool {
        let data = random_bytes(rng, length);
        match self.file.write_at(&data, at) {
            Ok(written) => {
                let end = at as usize + written;
                self.bytes.resize(self.bytes.len().max(end), 0);
                self.bytes[at as usize..end].copy_from_slice(&data[..written]);
                false
            }
            Err(error) => {
                assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{}: {error}", self.path.display());
                let size = self.file.metadata().expect("stat").len();
                assert_eq!(size, self.bytes.len() as u64, "size of {} after ENOSPC", self.path.display());
                self.check(&self.path, "after ENOSPC");
                true
            }
        }
    }

    fn check(&self, path: &Path, when: &str) {
        let found = fs::read(path).unwrap_or_else(|error| panic!("{when}: {}: {error}", path.display()));
        let differs = found.iter().zip(&self.bytes).position(|(a, b)| a != b);
        assert!(
            found == self.bytes,
            "{when}: {} has {} bytes and not {}; first difference: {differs:?}",
            path.display(),
            found.len(),
            self.bytes.len()
        );
    }
}

/// Makes files of random sizes and writes over some, until it was refused often enough, or until its files alone hold
/// more than a disk can.
fn fill(folder: &Path, mut rng: StdRng) -> Written {
    fs::create_dir(folder).expect("mkdir");
    let (mut files, mut refused) = (Vec::<Model>::new(), 0);
    let bytes = |files: &[Model]| files.iter().map(|model| model.bytes.len()).sum::<usize>();
    while refused < REFUSALS && bytes(&files) <= (DISK_MIB as usize) << 20 {
        let old = !files.is_empty() && rng.random_bool(if refused > 0 { 0.7 } else { 0.3 });
        let index = if old { rng.random_range(0..files.len()) } else { files.len() };
        if !old {
            let path = folder.join(format!("f{index}"));
            let file = File::create_new(&path).expect("create");
            files.push(Model { path, file, bytes: Vec::new() });
        }
        let model = &mut files[index];
        let at = if old { rng.random_range(0..=model.bytes.len() as u64) } else { 0 };
        let length = match rng.random_range(0..10) {
            0 => rng.random_range(1..4096),
            1 => rng.random_range(1 << 20..3 << 20),
            _ => rng.random_range(4097..300_000),
        };
        refused += usize::from(model.write(&mut rng, at, length));
        if rng.random_bool(0.1) {
            model.file.sync_all().unwrap_or_else(|error| panic!("fsync of {}: {error}", model.path.display()));
        }
    }
    Written { files, refused }
}

/// cp(1) looks at every write and at close: if it is content, the copy is whole.
fn copies(from: &Path, to: &Path, other: &Path) {
    let source = fs::read(from).expect("source");
    for number in 0..5 {
        let name = format!("copy{number}");
        let copied = Command::new("cp").arg(from).arg(to.join(&name)).output().expect("cp starts");
        let found = fs::read(other.join(&name)).unwrap_or_default();
        if copied.status.success() {
            assert!(found == source, "a copy that cp was content with");
        } else {
            assert!(source.starts_with(&found), "a copy that was refused: bytes that nobody wrote");
        }
    }
}

/// Bytes that df(1) shows as available.
fn available(mount: &Path) -> u64 {
    let space = rustix::fs::statvfs(mount).expect("statvfs");
    space.f_bavail * space.f_frsize
}

/// df(1) tells what programs can write, not what its replicas take.
fn space_is_told(mount: &Path, mut rng: StdRng) {
    const BYTES: u64 = 20 << 20;
    let before = available(mount);
    write_synced(mount.join("measured"), random_bytes(&mut rng, BYTES as usize));
    wait_until("df to tell what a file takes", BOUND, || {
        let taken = before.saturating_sub(available(mount));
        (BYTES..BYTES + BYTES / 8).contains(&taken)
    });
}

#[test]
fn no_acknowledged_write_is_lost_when_the_disks_fill_up() {
    let seed = Seed::new("full_disk");
    let mut disks = Vec::new();
    let cluster = DevCluster::on_data(Shape { meta: 1, ..Shape::STANDARD }, |data, _| {
        let mount = |number| LoopDisk::mount(FileSystem::Ext4, EXT4_MIB, &data.join(format!("chunk{number}")));
        disks.extend((1..=3).map(mount));
    });
    // Declared after the cluster, so they are unmounted before it looks for leftovers.
    let _disks = disks;
    // Defragmentation would free the space of overwritten data after the disks have become full.
    cluster.switch_defragmentation_off();
    let mounts = [cluster.mount(1), cluster.add_mount()];
    space_is_told(&mounts[0], seed.rng(u64::MAX));
    let written: Vec<(usize, Written)> = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..2 * WRITERS_PER_MOUNT)
            .map(|writer| {
                let mount = (writer % 2) as usize;
                let folder = mounts[mount].join(format!("writer{writer}"));
                scope.spawn(move || (mount, fill(&folder, seed.rng(writer))))
            })
            .collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer")).collect()
    });
    let refused: Vec<usize> = written.iter().map(|(_, written)| written.refused).collect();
    let bytes: usize = written.iter().flat_map(|(_, w)| &w.files).map(|model| model.bytes.len()).sum();
    eprintln!("{} MiB in files, refused writes: {refused:?}", bytes >> 20);
    assert!(refused.iter().all(|refused| *refused >= REFUSALS), "the disks were never full: {refused:?}");
    for server in cluster.chunk_servers() {
        assert!(cluster.direct_bytes(&server) > 20 << 20, "{server} has hardly used direct I/O");
    }
    wait_until("the leader to say that the disks are full", BOUND, || {
        cluster.status().write_reserve.is_some_and(|reserve| reserve.full)
    });
    let status = cluster.administer(&["status"]);
    assert!(status.contains(" of chunk") && status.contains(" full: writes are slow"), "no disk is named: {status}");
    wait_until("df to show less than 2 MiB on full disks", BOUND, || available(&mounts[0]) < 2 << 20);
    let source = cluster.outside().join("source");
    fs::write(&source, vec![7; 700_000]).expect("source");
    copies(&source, &mounts[0], &mounts[1]);
    for (mount, written) in &written {
        for model in &written.files {
            model.file.sync_all().unwrap_or_else(|error| panic!("fsync of {}: {error}", model.path.display()));
            let name = model.path.strip_prefix(&mounts[*mount]).expect("written there");
            model.check(&mounts[1 - mount].join(name), "on the other mount");
        }
    }
    assert!(["mount1", "mount2"].iter().all(|name| !cluster.log(name).contains("is lost")), "nothing is lost");
    drop(written);
    cluster.down();
}

/// Writes and removes files on a single disk with a trash. `pace` is called with the disk before each file.
fn overflow_the_trash(disk_mib: u32, file_mib: usize, files: usize, pace: impl Fn(&Path)) {
    let cluster = DevCluster::with_shape(Shape { replicas: 1, disk_mib: Some(disk_mib), ..Shape::of(1) });
    cluster.administer(&["trash", "set", "--keep", "24h"]);
    let note = cluster.mount(1).join("note");
    write_synced(&note, b"frees no block");
    fs::remove_file(&note).expect("rm");
    let mut data = random_bytes(&mut Seed::new("full trash").rng(0), file_mib << 20);
    for number in 0..files {
        // Equal blocks would be stored only once.
        data.chunks_mut(4096).for_each(|page| page[0] = number as u8);
        pace(&cluster.data().join("chunk1"));
        let path = cluster.mount(1).join(format!("file{number}"));
        write_synced(&path, &data);
        fs::remove_file(&path).expect("a removal needs no space");
    }
    let early = cluster.counter("meta1", "cairn_trash_expired_early_total", "");
    eprintln!("wrote and removed {} MiB on a disk of {disk_mib} MiB; {early} files expired early", files * file_mib);
    assert!(early > 0.0, "the files did not pass through the trash");
    let is_warning = |line: &str| line.starts_with("cairn_trash_at_risk") && line.contains(" of chunk1");
    assert!(cluster.metrics("meta1").lines().any(is_warning), "no series has named the disk");
    cluster.administer(&["trash", "restore", "//note"]);
    assert_eq!(fs::read(&note).expect("the oldest entry has stayed"), b"frees no block");
}

#[test]
fn the_trash_yields_its_space_to_writes() {
    // The write reserve takes 24 MiB, so 72 MiB are usable.
    overflow_the_trash(96, 8, 10, |disk| wait_until("the trash to yield", BOUND, || available(disk) > 44 << 20));
}

/// The writer never waits for space, and would fill the disk in about 20 s.
#[test]
fn five_times_the_capacity_passes_through_the_trash_in_time() {
    overflow_the_trash(640, 32, 100, |_| std::thread::sleep(Duration::from_millis(750)));
}

/// Another program fills one of three disks, and each block has one replica. A block's hash selects its disk, so the
/// cluster can accept all writes again only when that disk has no partitions.
#[test]
fn one_full_disk_stops_buffering_only_while_it_is_needed_and_has_no_reserve() {
    const MIB: u64 = 1 << 20;
    let cluster = DevCluster::with_shape(Shape { meta: 1, replicas: 1, disk_mib: Some(DISK_MIB), ..Shape::STANDARD });
    let budget_becomes = |what: &str, expected: std::ops::RangeInclusive<u64>| {
        let budget = || cluster.counter("meta1", "cairn_write_reserve_budget_bytes", "") as u64;
        wait_until(what, BOUND, || expected.contains(&budget()));
    };
    let disk = cluster.data().join("chunk3");
    let leave_free = |mib: u64| {
        let other = File::create(disk.join(format!("other{mib}"))).expect("create");
        let bytes = available(&disk) - mib * MIB;
        rustix::fs::fallocate(&other, rustix::fs::FallocateFlags::empty(), 0, bytes).expect("fallocate");
    };
    let mut rng = Seed::new("one full disk").rng(0);
    let mut write = |name: String| {
        let (path, bytes) = (cluster.mount(1).join(name), random_bytes(&mut rng, 100_000));
        write_synced(&path, &bytes);
        (path, bytes)
    };
    let mut files: Vec<_> = (0..40).map(|number| write(format!("before{number}"))).collect();
    budget_becomes("half of the reserve as the budget", 20 * MIB..=20 * MIB);
    leave_free(36);
    budget_becomes("a budget from the rest of the reserve", 7 * MIB..=9 * MIB);
    leave_free(10);
    budget_becomes("no budget", 0..=0);

    cluster.administer(&["node", "drain", "--wait", "chunk3"]);
    budget_becomes("the budget of the other disks", 20 * MIB..=20 * MIB);
    files.extend((0..40).map(|number| write(format!("after{number}"))));
    let other = cluster.add_mount();
    for (path, bytes) in files {
        assert!(fs::read(other.join(path.file_name().expect("a name"))).expect("read") == bytes, "{path:?}");
    }
}
