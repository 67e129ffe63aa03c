//! Flipped bytes on the disk of each chunk server in turn. Whole, partial and mapped reads give the right bytes, from
//! files of this machine and over the network; status shows the damage; repair makes the replicas whole.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, Flipper, OwnMount, Seed, Shape, drop_cached_pages, random_bytes, size, wait_for, wait_until,
    write_synced,
};
use rand::RngExt;
use rand::rngs::StdRng;

/// One flipped byte in about so many.
const STEP: u64 = 20_000;

#[test]
fn flipped_bytes_are_read_around_shown_and_repaired() {
    let seed = Seed::new("bit_rot");
    let mut rng = seed.rng(0);
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let mount = cluster.mount(1);
    let far = OwnMount::with_flags(&cluster, "far", &["--local-files=false"]);
    let mut files: Vec<(PathBuf, Vec<u8>)> = Vec::new();
    let sizes = [(13 << 20) + 7, 5 << 20, 300 << 10, 40_000, 16_385].into_iter().cycle();
    for (number, size) in sizes.take(size(5, 25, 25)).enumerate() {
        let bytes = random_bytes(&mut rng, size);
        let path = mount.join(format!("file{number}"));
        write_synced(&path, &bytes);
        let reader = if number % 2 == 0 { &mount } else { far.point() };
        files.push((reader.join(format!("file{number}")), bytes));
    }
    cluster.wait_healthy();
    for name in cluster.chunk_servers() {
        let flipper = Flipper::flip(&cluster.data().join(&name), STEP, &mut rng).expect("flip");
        eprintln!("{name}: {} bytes flipped", flipper.count());
        assert!(flipper.count() > 500, "{name}: nothing to flip was found");
        // One file is read from the disks of this machine, and one over the network.
        assert_damage_is_shown(&cluster, &name, &files[..2]);
        for (path, bytes) in &files {
            check(path, bytes, &name, &mut rng);
        }
        wait_until("repair", Duration::from_secs(60), || {
            let status = cluster.status();
            status.under_replicated == Some(0) && status.damaged_blocks() == 0
        });
        // What no read has met is still wrong; it must not meet the next server's damage.
        flipper.undo().expect("undo");
        cluster.wait_healthy();
    }
    for (path, bytes) in &files {
        check(path, bytes, "at the end", &mut rng);
    }
    let has_warned = cluster.servers().iter().any(|name| cluster.log(name).contains("reports damaged blocks"));
    assert!(has_warned, "the leader logs real damage");
}

/// Reads files while only the damaged server responds. The reads must then meet the damage, and repair cannot remove it
/// before status shows it. They complete when the other servers continue.
fn assert_damage_is_shown(cluster: &DevCluster, damaged: &str, files: &[(PathBuf, Vec<u8>)]) {
    files.iter().for_each(|(path, _)| drop_cached_pages(path));
    let others = cluster.chunk_servers().into_iter().filter(|name| name != damaged);
    std::thread::scope(|scope| {
        let _stopped: Vec<_> = others.map(|name| cluster.freeze(&name)).collect();
        for (path, bytes) in files {
            scope.spawn(move || check_whole(path, bytes, damaged));
        }
        wait_for(&format!("status to show damage on {damaged}"), Duration::from_secs(30), || {
            let node = cluster.status().nodes.into_iter().find(|node| node.name == damaged)?;
            node.disks.iter().any(|disk| disk.damaged_blocks > 0).then_some(())
        });
    });
}

fn check(path: &Path, bytes: &[u8], when: &str, rng: &mut StdRng) {
    drop_cached_pages(path);
    check_whole(path, bytes, when);
    check_random_part(path, bytes, when, rng);
    check_mapped(path, bytes, when);
}

fn check_whole(path: &Path, bytes: &[u8], when: &str) {
    let found = fs::read(path).unwrap_or_else(|error| panic!("{when}: {}: {error}", path.display()));
    assert!(found == bytes, "{when}: {}: a whole read gives other bytes", path.display());
}

fn check_random_part(path: &Path, bytes: &[u8], when: &str, rng: &mut StdRng) {
    let file = File::open(path).expect("open");
    // Not through the page cache, which holds what was read before.
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("fadvise");
    for _ in 0..4 {
        let start = rng.random_range(0..bytes.len());
        let end = (start + rng.random_range(1..100_000)).min(bytes.len());
        let mut part = vec![0; end - start];
        file.read_exact_at(&mut part, start as u64).unwrap_or_else(|e| panic!("{when}: {}: {e}", path.display()));
        assert!(part == bytes[start..end], "{when}: {}: {start}..{end} gives other bytes", path.display());
    }
}

fn check_mapped(path: &Path, bytes: &[u8], when: &str) {
    let file = File::open(path).expect("open");
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("fadvise");
    // SAFETY: the mapping is private to this function, read only, and as long as the file, which
    // nobody changes.
    let same = unsafe {
        let start =
            libc::mmap(std::ptr::null_mut(), bytes.len(), libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), 0);
        assert!(start != libc::MAP_FAILED, "mmap");
        let same = std::slice::from_raw_parts(start.cast::<u8>(), bytes.len()) == bytes;
        libc::munmap(start, bytes.len());
        same
    };
    assert!(same, "{when}: {}: mapped bytes are wrong", path.display());
}
