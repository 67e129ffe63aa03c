//! Calls that use the kernel's pages without asking the client catch up with other clients, and fetch little.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Seed, Shape, random_bytes, wait_until, write_synced};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use rustix::pipe::{SpliceFlags, splice};

const PAGE: usize = 4096;

/// Reads the page at an offset.
type Reader = fn(&File, u64) -> Vec<u8>;

fn through_pipe(send: impl FnOnce(&std::io::PipeWriter) -> rustix::io::Result<usize>) -> Vec<u8> {
    let (mut output, input) = std::io::pipe().expect("a pipe");
    let mut bytes = vec![0; send(&input).expect("sent")];
    output.read_exact(&mut bytes).expect("read");
    bytes
}

fn with_sendfile(file: &File, mut offset: u64) -> Vec<u8> {
    through_pipe(|pipe| rustix::fs::sendfile(pipe, file, Some(&mut offset), PAGE))
}

fn with_splice(file: &File, mut offset: u64) -> Vec<u8> {
    through_pipe(|pipe| splice(file, Some(&mut offset), pipe, None, PAGE, SpliceFlags::empty()))
}

fn with_mapping(file: &File, offset: u64) -> Vec<u8> {
    // SAFETY: The mapping is new, lies within the file, and is copied before it is removed.
    unsafe {
        let start = mmap(std::ptr::null_mut(), PAGE, ProtFlags::READ, MapFlags::SHARED, file, offset).expect("mmap");
        let bytes = std::slice::from_raw_parts(start.cast::<u8>(), PAGE).to_vec();
        munmap(start, PAGE).expect("munmap");
        bytes
    }
}

fn with_read(file: &File, offset: u64) -> Vec<u8> {
    let mut bytes = vec![0; PAGE];
    file.read_exact_at(&mut bytes, offset).expect("read");
    bytes
}

/// Creates a file on the first mount, and opens it on the second one for reading and on the first one for writing.
fn shared_file([first, second]: [&Path; 2], name: &str) -> (File, File) {
    write_synced(first.join(name), [0; PAGE]);
    let follower = File::open(second.join(name)).expect("open");
    with_read(&follower, 0);
    (follower, File::options().write(true).open(first.join(name)).expect("open"))
}

fn followers_catch_up(within: Duration) {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mounts = [cluster.mount(1), cluster.add_mount()];
    let kinds: [(&str, Reader, Reader); 4] = [
        ("sendfile", with_sendfile, with_sendfile),
        ("splice", with_splice, with_splice),
        ("a mapping", with_mapping, with_mapping),
        ("sendfile after read", with_read, with_sendfile),
    ];
    for (name, during, after) in kinds {
        let (follower, writer) = shared_file([&mounts[0], &mounts[1]], name);
        for version in 1..=40 {
            during(&follower, 0);
            writer.write_all_at(&[version; PAGE], 0).expect("write");
        }
        writer.sync_all().expect("fsync");
        wait_until(&format!("the last version in {name}"), within, || after(&follower, 0) == [40; PAGE]);
    }
}

#[test]
fn sendfile_splice_and_mappings_catch_up_with_another_client() {
    followers_catch_up(Duration::from_secs(60));
}

#[test]
fn sendfile_splice_and_mappings_catch_up_in_time() {
    followers_catch_up(Duration::from_secs(2));
}

#[test]
fn fstat_shows_sendfile_and_splice_the_end_of_a_growing_file() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mounts = [cluster.mount(1), cluster.add_mount()];
    let (follower, writer) = shared_file([&mounts[0], &mounts[1]], "log");
    for (number, read) in (1..=40).zip([with_sendfile as Reader, with_splice].into_iter().cycle()) {
        let offset = u64::from(number) * PAGE as u64;
        writer.write_all_at(&[number; PAGE], offset).expect("write");
        assert_eq!(follower.metadata().expect("fstat").len(), offset + PAGE as u64);
        assert!(read(&follower, offset) == [number; PAGE], "page {number}");
    }
}

/// The reader reclaims its leases from the new leader, which recalls them again when it commits the buffered writes.
#[test]
fn a_read_that_waits_for_an_election_sees_that_another_client_has_extended_the_file() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let mounts = [cluster.mount(1), cluster.add_mount()];
    for round in 0..2 {
        let shared = |number| shared_file([&mounts[0], &mounts[1]], &format!("{round}-{number}"));
        let (files, leader) = (Vec::from_iter((0..16).map(shared)), cluster.leader());
        for (_, writer) in &files {
            writer.write_all_at(&[7; PAGE], PAGE as u64).expect("write");
        }
        cluster.kill9(&leader);
        std::thread::scope(|scope| {
            for (reader, _) in &files {
                scope.spawn(move || assert!(with_read(reader, PAGE as u64) == [7; PAGE]));
            }
        });
        cluster.up();
    }
}

#[test]
fn a_page_fault_fetches_no_more_than_the_read_ahead_of_the_kernel() {
    const SAMPLES: usize = 8;
    const DISTANCE: usize = 3 << 20;
    let cluster = DevCluster::with_shape(Shape::of(1));
    let bytes = random_bytes(&mut Seed::new("samples").rng(0), SAMPLES * DISTANCE);
    write_synced(cluster.mount(1).join("tokens"), &bytes);
    let served = || cluster.counter("chunk1", "cairn_chunk_read_bytes_total", "") as usize;
    for (name, flags, kib) in [("default", &[][..], 128), ("large", &["--read-ahead-kb=512"], 512)] {
        let mount = OwnMount::with_flags(&cluster, name, &[&["--local-files=false"], flags].concat());
        let (file, before) = (File::open(mount.point().join("tokens")).expect("open"), served());
        for offset in (0..SAMPLES).map(|number| number * 3 % SAMPLES * DISTANCE + (1 << 20)) {
            assert!(with_mapping(&file, offset as u64) == bytes[offset..][..PAGE]);
        }
        let each = (served() - before) / SAMPLES / 1024;
        assert!((kib / 2..=kib + 32).contains(&each), "a sample has fetched {each} KiB with {flags:?}");
        assert!(fs::read(mount.point().join("tokens")).expect("read") == bytes);
    }
}

#[test]
fn harmless_calls_elsewhere_leave_the_pages_of_an_open_file() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (there, bytes) = (cluster.mount(1).join("model"), random_bytes(&mut Seed::new("model").rng(0), 64 * PAGE));
    write_synced(&there, &bytes);
    let server = OwnMount::with_flags(&cluster, "server", &["--local-files=false"]);
    let path = server.point().join("model");
    let model = File::open(&path).expect("open");
    let load = |file: &File| (0..64).flat_map(|page| with_mapping(file, page * PAGE as u64)).collect::<Vec<u8>>();
    assert!(load(&model) == bytes);
    let _mapped = Mapped::new(&model, 64);
    fs::set_permissions(&there, fs::Permissions::from_mode(0o600)).expect("chmod");
    fs::hard_link(&there, cluster.mount(1).join("link")).expect("link");
    let writer = File::options().read(true).write(true).open(&there).expect("open");
    let again = File::open(&path).expect("open");
    assert_eq!(again.metadata().expect("fstat").nlink(), 2);
    assert_eq!(cached_pages(&model, 64), 64);
    writer.write_all_at(&[7; PAGE], 0).expect("write");
    assert!(with_mapping(&model, 0) == [7; PAGE]);
}

/// A mapping of a file's first pages. Another test that drops the kernel's caches spares mapped pages, whereas an
/// invalidation by the client does not.
struct Mapped(*mut std::ffi::c_void, usize);

impl Mapped {
    fn new(file: &File, pages: usize) -> Self {
        let (length, flags) = (pages * PAGE, MapFlags::SHARED | MapFlags::POPULATE);
        // SAFETY: The mapping is new and never accessed.
        Self(unsafe { mmap(std::ptr::null_mut(), length, ProtFlags::READ, flags, file, 0) }.expect("mmap"), length)
    }
}

impl Drop for Mapped {
    fn drop(&mut self) {
        // SAFETY: Nothing refers to the mapping.
        let _ = unsafe { munmap(self.0, self.1) };
    }
}

/// Returns how many of a file's first pages the kernel has.
fn cached_pages(file: &File, pages: usize) -> usize {
    let mut present = vec![0_u8; pages];
    // SAFETY: The mapping is new and never accessed, and `present` has one byte for each of its pages.
    unsafe {
        let start = mmap(std::ptr::null_mut(), pages * PAGE, ProtFlags::READ, MapFlags::SHARED, file, 0).expect("mmap");
        assert_eq!(libc::mincore(start, pages * PAGE, present.as_mut_ptr()), 0);
        munmap(start, pages * PAGE).expect("munmap");
    }
    present.iter().filter(|page| *page & 1 == 1).count()
}

#[test]
fn the_size_that_stat_shows_beside_a_writer_on_its_mount_is_readable() {
    const RECORD: usize = 128;
    let cluster = DevCluster::shared();
    let path = cluster.mount(1).join("records");
    let mut written = File::create(&path).expect("create");
    written.write_all(&[1; RECORD]).expect("write");
    let read = File::open(&path).expect("open");
    std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            for _ in 0..20_000 {
                written.write_all(&[1; RECORD]).expect("write");
                std::thread::sleep(Duration::from_micros(100));
            }
        });
        while !writer.is_finished() {
            let (size, mut last) = (read.metadata().expect("fstat").len(), [0; RECORD]);
            let count = read.read_at(&mut last, size - RECORD as u64).expect("read");
            assert_eq!((count, last), (RECORD, [1; RECORD]), "the last record of {size} bytes");
        }
    });
}
