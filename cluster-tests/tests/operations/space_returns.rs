//! Deleted and overwritten data gives its space back on every disk, also when servers die meanwhile, and nothing that
//! files show is deleted with it.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, FULL, Seed, Shape, drop_cached_pages, random_bytes, scale, size, wait_for, wait_until, write_synced,
};
use rand::RngExt;
use rand::rngs::StdRng;

/// Bytes of a file of the test.
const FILE_BYTES: usize = 30 << 20;
/// Bytes of one write.
const PIECE_BYTES: usize = 1 << 20;
/// The space must be back after this long.
const BOUND: Duration = Duration::from_secs(60);
/// A file that stays, so that something may be lost.
const KEPT: &str = "kept";

/// Bytes that the files of each chunk server take.
fn taken(cluster: &DevCluster) -> Vec<u64> {
    cluster.chunk_servers().iter().map(|name| allocated(&cluster.data().join(name))).collect()
}

/// Databases remove files all the time: what is gone takes nothing.
fn allocated(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let bytes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { allocated(&entry.path()) } else { metadata.blocks() * 512 })
    });
    bytes.sum()
}

/// Writes the whole file, or only every second piece again.
fn write(path: &Path, rng: &mut StdRng, every: usize) {
    let file = File::options().write(true).create(true).truncate(false).open(path).expect("open");
    for at in (0..FILE_BYTES).step_by(PIECE_BYTES * every) {
        file.write_all_at(&random_bytes(rng, PIECE_BYTES), at as u64).expect("write");
    }
    file.sync_all().expect("fsync");
}

/// A chunk server returns space slowly while any process writes to its device, and other tests do. So in CI
/// each server gets a file system in memory. The release tier uses the machine's disk (size 0) and runs these tests alone.
fn start_for_removals() -> DevCluster {
    let mib = if scale() < FULL { 8192 } else { 0 };
    DevCluster::with_shape(Shape { disk_mib: (mib > 0).then_some(mib), ..Shape::STANDARD })
}

/// Writes files, overwrites half of them and removes them all; `meanwhile` is called between two removals. What the
/// disks took before must be all that they take in the end, but for a tenth of what was written.
fn gives_back(cluster: &DevCluster, seed: &Seed, meanwhile: impl Fn()) {
    let (mount, mut rng) = (cluster.mount(1), seed.rng(1));
    let kept = random_bytes(&mut rng, PIECE_BYTES);
    write_synced(mount.join(KEPT), &kept);
    cluster.wait_healthy();
    let before = taken(cluster);
    let count = (size(420, 600, 600) << 20) / FILE_BYTES;
    let paths: Vec<_> = (0..count).map(|number| mount.join(format!("f{number}"))).collect();
    paths.iter().for_each(|path| write(path, &mut rng, 1));
    // A write does not wait for a slow server, which gets its replicas through repair.
    cluster.wait_healthy();
    let written = taken(cluster);
    paths.iter().for_each(|path| write(path, &mut rng, 2));
    let overwritten = taken(cluster);
    let bytes = (count * FILE_BYTES) as u64;
    for (before, written) in before.iter().zip(&written) {
        assert!(written - before > bytes * 9 / 10, "each disk has what was written: {before}, {written}");
    }
    let (first, rest) = paths.split_at(count / 2);
    first.iter().for_each(|path| fs::remove_file(path).expect("unlink"));
    meanwhile();
    rest.iter().for_each(|path| fs::remove_file(path).expect("unlink"));
    let removed = Instant::now();
    wait_until("the space of removed files", BOUND, || {
        let is_back = |(now, before): (u64, &u64)| now.saturating_sub(*before) < bytes / 10;
        taken(cluster).into_iter().zip(&before).all(is_back)
    });
    let mib = |taken: Vec<u64>| taken.into_iter().map(|bytes| bytes >> 20).collect::<Vec<_>>();
    eprintln!(
        "MiB on each disk: {:?} before, {:?} written, {:?} half of it overwritten, {:?} {:.1} s after the removal",
        mib(before),
        mib(written),
        mib(overwritten),
        mib(taken(cluster)),
        removed.elapsed().as_secs_f64()
    );
    drop_cached_pages(&mount.join(KEPT));
    assert!(fs::read(mount.join(KEPT)).expect("read") == kept, "what was not removed is there");
    cluster.wait_healthy();
}

/// Size of the file that is overwritten again and again.
const OVERWRITTEN_BYTES: u64 = 64 << 20;
/// Bytes of one such write.
const SMALL_WRITE_BYTES: usize = 64 << 10;

/// Writes so many pieces all over a file, each with a sync; answers how long that took.
fn overwrite(file: &File, rng: &mut StdRng, writes: usize) -> Duration {
    let (mut bytes, begun) = (vec![0; SMALL_WRITE_BYTES], Instant::now());
    for _ in 0..writes {
        rng.fill(&mut bytes[..]);
        let at = rng.random_range(0..OVERWRITTEN_BYTES / bytes.len() as u64) * bytes.len() as u64;
        file.write_all_at(&bytes, at).expect("write");
        file.sync_data().expect("fdatasync");
    }
    begun.elapsed()
}

/// Small synced writes all over a file, for as long as it is: a disk never holds more than three times its bytes. Says
/// how fast they were, and how fast the same writes were without Cairn at the same time: a disk has slow minutes of its
/// own.
#[test]
fn a_file_that_is_overwritten_for_long_takes_little_more_than_its_size() {
    const WRITES_AT_ONCE: usize = 50;
    const PARTS: usize = 10;
    let (cluster, mut rng) = (DevCluster::start(), Seed::new("overwrites").rng(0));
    let before = taken(&cluster);
    let [file, plain] = [cluster.mount(1).join("overwritten"), cluster.data().join("plain")]
        .map(|path| File::options().write(true).create_new(true).open(&path).expect("create"));
    // Even the smallest number writes more than the limit, so the test fails if no space is returned.
    let rounds = size(3_500, 12_000, 360_000).div_ceil(PARTS * WRITES_AT_ONCE);
    let (mut rates, mut plain_rates, mut most) = (Vec::new(), Vec::new(), 0);
    for _ in 0..PARTS {
        let mut took = [Duration::ZERO; 2];
        for _ in 0..rounds {
            took[0] += overwrite(&file, &mut rng, WRITES_AT_ONCE);
            took[1] += overwrite(&plain, &mut rng, WRITES_AT_ONCE);
            let now = taken(&cluster).into_iter().zip(&before).map(|(now, before)| now.saturating_sub(*before));
            most = now.max().unwrap_or(0).max(most);
            assert!(most < 3 * OVERWRITTEN_BYTES, "{} MiB on a disk", most >> 20);
        }
        let [rate, plain_rate] = took.map(|took| ((rounds * WRITES_AT_ONCE) as f64 / took.as_secs_f64()) as u32);
        rates.push(rate);
        plain_rates.push(plain_rate);
    }
    eprintln!(
        "at most {} MiB on a disk; synced writes a second in each part: {rates:?}, without Cairn {plain_rates:?}",
        most >> 20
    );
}

/// A cluster that is nearly full, and has half of it removed, takes as much again.
#[test]
fn a_full_cluster_is_filled_again_and_again() {
    let disk_mib = size(256, 768, 768) as u32;
    let cluster = DevCluster::with_shape(Shape::by_scale().on_small_disks(disk_mib));
    let (mount, mut rng) = (cluster.mount(1), Seed::new("filled again").rng(0));
    let used = || {
        let space = rustix::fs::statvfs(&mount).expect("statvfs");
        1.0 - space.f_bavail as f64 / space.f_blocks as f64
    };
    let (mut paths, mut made) = (Vec::new(), 0);
    for round in 1..=size(2, 2, 10) {
        wait_until("the space of the removed files", BOUND, || used() < 0.65);
        while used() < 0.95 {
            let (path, bytes) = (mount.join(format!("f{made}")), random_bytes(&mut rng, 2 * PIECE_BYTES));
            made += 1;
            let file = File::create(&path).expect("create");
            if let Err(error) = file.write_all_at(&bytes, 0) {
                assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
                // `df` lags behind the disks, which a fast writer can fill between two reports. The limit is below 0.95
                // because such small disks have a large write reserve.
                wait_until("df to show that the disks are full", BOUND, || used() > 0.85);
                fs::remove_file(&path).expect("unlink");
                break;
            }
            file.sync_all().expect("acknowledged bytes stay");
            paths.push((path, blake3::hash(&bytes)));
        }
        eprintln!("round {round}: {made} files so far, {:.0} % used", used() * 100.0);
        for (path, hash) in &paths {
            drop_cached_pages(path);
            assert!(blake3::hash(&fs::read(path).expect("read")) == *hash, "{} has other bytes", path.display());
        }
        paths.drain(..paths.len() / 2).for_each(|(path, _)| fs::remove_file(path).expect("unlink"));
    }
}

#[test]
fn removed_files_leave_nothing_on_the_disks() {
    let (cluster, seed) = (start_for_removals(), Seed::new("space_returns"));
    gives_back(&cluster, &seed, || ());
}

#[test]
fn removed_files_leave_nothing_when_servers_die_meanwhile() {
    let (cluster, seed) = (start_for_removals(), Seed::new("space_returns_killed"));
    // If the leader died while it relocated the half-overwritten blocks, the new blocks would stay until the inventory.
    cluster.switch_defragmentation_off();
    gives_back(&cluster, &seed, || {
        cluster.kill9_all(&[cluster.leader(), "chunk2".to_owned()]);
        // Half of the files are gone, and this server has not heard of it.
        wait_for("another leader", Duration::from_secs(30), || cluster.try_status()?.leader);
        cluster.up();
    });
}
