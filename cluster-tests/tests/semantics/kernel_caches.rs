//! Each mount's kernel believes what it was told for as long as a lease lasts, and still no call on one
//! mount ever answers what was true before a call that had returned on the other (P1).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Shape, SharedMapping, open, size, sync, wait_for, wait_until};
use rustix::fs::{AtFlags, StatxFlags, statx};

/// Only turns a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns two new mounts of the shared servers.
fn two_mounts() -> (DevCluster, PathBuf, PathBuf) {
    let cluster = DevCluster::shared();
    let (one, two) = (cluster.mount(1).join("shared"), cluster.add_mount().join("shared"));
    fs::create_dir(&one).expect("mkdir");
    (cluster, one, two)
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("readdir").map(|entry| entry.expect("entry"));
    let mut names: Vec<String> = entries
        .map(|entry| {
            // As `ls -l` does: what the listing brought along is used.
            let _ = entry.metadata();
            entry.file_name().into_string().expect("names of the test are UTF-8")
        })
        .collect();
    names.sort();
    names
}

/// Writes over a file without a trace: same size, same times.
fn replace_bytes(path: &Path, bytes: &[u8]) {
    let file = File::options().write(true).open(path).expect("open");
    let before = file.metadata().expect("fstat");
    file.write_all_at(bytes, 0).expect("write");
    let times = fs::FileTimes::new()
        .set_accessed(before.accessed().expect("atime"))
        .set_modified(before.modified().expect("mtime"));
    file.set_times(times).expect("utimens");
}

#[test]
fn the_other_mounts_last_call_is_seen_at_once() {
    let (_cluster, a, b) = two_mounts();
    fs::write(a.join("stays"), b"0000").expect("write");
    let kept = File::open(a.join("stays")).expect("open");
    for round in 0..size(20, 60, 1_000) as u64 {
        let name = format!("n{round}");
        // What the kernel of mount 1 may believe from here on.
        for _ in 0..3 {
            assert!(!a.join(&name).exists(), "round {round}: nobody made it");
            assert!(!names(&a).contains(&name), "round {round}");
            assert_eq!(fs::read(a.join("stays")).expect("read").len(), 4);
        }
        fs::write(b.join(&name), b"x").expect("write");
        assert!(a.join(&name).exists(), "round {round}: an absent name was believed");
        assert!(names(&a).contains(&name), "round {round}: an old listing");

        assert_eq!(fs::metadata(a.join(&name)).expect("stat").len(), 1);
        File::options().write(true).open(b.join(&name)).expect("open").set_len(10 + round).expect("truncate");
        assert_eq!(fs::metadata(a.join(&name)).expect("stat").len(), 10 + round, "round {round}: old attributes");

        fs::rename(b.join(&name), b.join("moved")).expect("rename");
        assert!(!a.join(&name).exists(), "round {round}: an old name");
        assert_eq!(fs::metadata(a.join("moved")).expect("stat").len(), 10 + round, "round {round}");
        fs::remove_file(b.join("moved")).expect("unlink");
        assert!(!a.join("moved").exists(), "round {round}: a removed name");
        assert_eq!(names(&a), ["stays"], "round {round}: a removed name in a listing");

        let bytes = format!("{:04}", round + 1).into_bytes();
        replace_bytes(&b.join("stays"), &bytes);
        let mut seen = [0; 4];
        kept.read_exact_at(&mut seen, 0).expect("read");
        assert_eq!(seen.as_slice(), bytes, "round {round}: old pages of an open file");
        assert_eq!(fs::read(a.join("stays")).expect("read"), bytes, "round {round}: old pages after an open");
    }
}

/// The kernel takes what it believes about a name along to another directory, whose lease does not cover it.
#[test]
fn a_name_that_went_to_another_directory_is_not_believed_there() {
    let (_cluster, a, b) = two_mounts();
    for folder in ["from", "to"] {
        fs::create_dir(a.join(folder)).expect("mkdir");
    }
    for round in 0..size(20, 60, 1_000) {
        fs::write(a.join("from/name"), b"x").expect("write");
        assert!(a.join("from/name").exists());
        fs::rename(a.join("from/name"), a.join("to/name")).expect("rename");
        fs::remove_file(b.join("to/name")).expect("unlink");
        assert!(!a.join("to/name").exists(), "round {round}: a removed name");
    }
}

/// Mount 2 replaces a file while mount 1, whose kernel has cached the name, renames it. The new name is created only
/// once, so every successful lookup of it must find the file that it finally refers to.
#[test]
fn a_renamed_name_never_stands_for_the_file_that_was_replaced_before() {
    let (_cluster, a, b) = two_mounts();
    let inode = |path: &Path| fs::metadata(path).ok().map(|found| found.ino());
    let mut replaced_first = 0;
    for round in 0..size(8, 40, 400) {
        // Directories of its own: after such a rename their names get no TTL for a while.
        let [from, to] = ["from", "to"].map(|folder| format!("{folder}-{round}"));
        [&from, &to].into_iter().for_each(|folder| fs::create_dir(b.join(folder)).expect("mkdir"));
        for name in ["name", "next"] {
            fs::write(b.join(&from).join(name), name).expect("write");
        }
        let (old, new) = (a.join(&from).join("name"), a.join(&to).join("name"));
        let (start, renamed) = (Barrier::new(2), AtomicBool::new(false));
        let look = || {
            let looks = std::iter::repeat_with(|| inode(&new)).take_while(|_| !renamed.load(Ordering::Relaxed));
            let afterwards = std::iter::repeat_with(|| inode(&new)).take(200);
            looks.chain(afterwards).flatten().collect::<BTreeSet<u64>>()
        };
        let seen: BTreeSet<u64> = std::thread::scope(|scope| {
            assert!(inode(&a.join(&from).join("next")).is_some() && inode(&old).is_some());
            let lookers = [(); 3].map(|()| scope.spawn(look));
            scope.spawn(|| {
                start.wait();
                fs::rename(b.join(&from).join("next"), b.join(&from).join("name")).expect("rename on mount 2");
            });
            start.wait();
            let result = fs::rename(&old, &new);
            renamed.store(true, Ordering::Relaxed);
            result.expect("rename on mount 1");
            lookers.into_iter().flat_map(|looker| looker.join().expect("a looker")).collect()
        });
        let in_the_end = inode(&b.join(&to).join("name")).expect("it was renamed");
        assert!(seen.iter().all(|seen| *seen == in_the_end), "round {round}: {seen:?} were found for {in_the_end}");
        replaced_first += usize::from(!b.join(&from).join("name").exists());
    }
    eprintln!("in {replaced_first} rounds the file was replaced before it was renamed");
}

/// Threads on mount 1 keep answers on their way at all times, while mount 2 counts up.
#[test]
fn answers_on_their_way_bring_nothing_old() {
    let (_cluster, a, b) = two_mounts();
    let stop = AtomicBool::new(false);
    let (newest, looks) = (AtomicU64::new(0), AtomicU64::new(0));
    fs::write(b.join("counter"), b"").expect("write");
    // Of what is true at the start, whatever is true later is seen: a length that only grows.
    let look = |what: &str, see: &dyn Fn() -> io::Result<u64>| {
        while !stop.load(Ordering::Relaxed) {
            let before = newest.load(Ordering::SeqCst);
            let seen = see().unwrap_or_else(|error| panic!("{what}: {error}"));
            assert!(seen >= before, "{what} shows {seen}, and {before} was there before it began");
            looks.fetch_add(1, Ordering::Relaxed);
        }
    };
    let path = a.join("counter");
    let open_path = || File::options().read(true).custom_flags(libc::O_PATH).open(&path);
    let list = || fs::read_dir(&a)?.next().unwrap_or_else(|| Err(io::Error::other("the folder is empty")))?.metadata();
    std::thread::scope(|scope| {
        scope.spawn(|| look("stat", &|| Ok(fs::metadata(&path)?.len())));
        scope.spawn(|| look("open and fstat", &|| Ok(File::open(&path)?.metadata()?.len())));
        scope.spawn(|| look("O_PATH and fstat", &|| Ok(open_path()?.metadata()?.len())));
        scope.spawn(|| look("read", &|| Ok(fs::read(&path)?.len() as u64)));
        scope.spawn(|| look("a listing", &|| Ok(list()?.len())));
        let file = File::options().write(true).open(b.join("counter")).expect("open");
        let rounds = size(50, 300, 1_000) as u64;
        for round in 1..=rounds {
            if round % 10 == 0 {
                // Now and then leases have time to come back.
                std::thread::sleep(Duration::from_millis(300));
            }
            // More than 1,000 looks are spread over the rounds, however slow the machine is.
            let has_looked = || (looks.load(Ordering::Relaxed) > 1_000 * round / rounds).then_some(());
            wait_for("the looks of mount 1", TIMEOUT, has_looked);
            file.set_len(round).expect("truncate");
            newest.store(round, Ordering::SeqCst);
        }
        stop.store(true, Ordering::Relaxed);
    });
    eprintln!("kernel_caches: {} looks", looks.load(Ordering::Relaxed));
    assert!(looks.load(Ordering::Relaxed) > 1_000);
}

/// The kernel may believe what it is told about something new. Mount 2 changes it as soon as it sees the
/// name, which may be before mount 1 has read that answer.
#[test]
fn what_was_just_made_is_seen_changed() {
    let (_cluster, a, b) = two_mounts();
    let changed = AtomicU64::new(0);
    let rounds = size(50, 150, 1_000) as u64;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for round in 1..=rounds {
                let (file, folder) = (b.join(format!("f{round}")), b.join(format!("d{round}")));
                for made in [&file, &folder] {
                    while !made.exists() {}
                    fs::set_permissions(made, fs::Permissions::from_mode(0o700)).expect("chmod");
                }
                changed.store(round, Ordering::SeqCst);
            }
        });
        for round in 1..=rounds {
            let (path, folder) = (a.join(format!("f{round}")), a.join(format!("d{round}")));
            let file = File::options().write(true).create_new(true).mode(0o644).open(&path).expect("create");
            fs::create_dir(&folder).expect("mkdir");
            let begun = Instant::now();
            while changed.load(Ordering::SeqCst) < round {
                assert!(begun.elapsed() < TIMEOUT, "round {round}: mount 2 does not see it");
                std::thread::yield_now();
            }
            let mode = |metadata: io::Result<fs::Metadata>| metadata.expect("stat").mode() & 0o777;
            assert_eq!(mode(file.metadata()), 0o700, "round {round}: fstat");
            assert_eq!(mode(fs::metadata(&path)), 0o700, "round {round}: stat");
            assert_eq!(mode(fs::metadata(&folder)), 0o700, "round {round}: stat of the folder");
        }
    });
}

/// A kernel that asks for everything would pass all of the above. This test must run alone, because other tests drop the
/// kernel's caches.
#[test]
fn a_leased_file_costs_few_requests() {
    let (cluster, a, _) = two_mounts();
    for number in 0..20 {
        fs::write(a.join(format!("f{number}")), b"some bytes").expect("write");
    }
    let requests = || cluster.counter("mount1", "cairn_mount_operations_total", "");
    let reads = || cluster.counter("mount1", "cairn_mount_operations_total", "operation=\"read\"");
    let closes = || cluster.counter("mount1", "cairn_mount_operations_total", "operation=\"flush\"");
    let round = || {
        assert_eq!(names(&a).len(), 20);
        for number in 0..20 {
            assert_eq!(fs::read(a.join(format!("f{number}"))).expect("read"), b"some bytes");
        }
    };
    sync(&a);
    round();
    wait_until("the kernel to have all pages", TIMEOUT, || {
        let before = reads();
        round();
        reads() == before
    });
    let (before, reads_before, closes_before, begun) = (requests(), reads(), closes(), Instant::now());
    for _ in 0..20 {
        round();
    }
    let (asked, took) = (requests() - before, begun.elapsed());
    eprintln!("kernel_caches: {asked} requests for 400 stats, opens and reads and 20 listings in {took:?}");
    assert_eq!(reads() - reads_before, 0.0, "pages stay over opens");
    // A process that another test starts meanwhile closes its copy of a descriptor, too.
    let closed = closes() - closes_before;
    assert!((400.0..410.0).contains(&closed), "{closed} closes were reported, and each one may end POSIX locks");
    // Besides those: 400 opens, 20 × (opendir, two pages). Stats cost next to nothing.
    assert!(asked - closed < 700.0 + took.as_secs_f64() * 200.0, "{asked} requests in {took:?}");
}

/// A READ that ends before a concurrent WRITE arrives leaves a page with old bytes, which only the write's time drops.
#[test]
fn a_change_of_the_mode_does_not_keep_the_pages_from_before_a_write() {
    let cluster = DevCluster::shared();
    let file = File::create_new(cluster.mount(1).join("file")).expect("create");
    let reads = || cluster.counter("mount1", "cairn_mount_operations_total", "operation=\"read\"");
    file.write_all_at(&[1; 4096], 0).expect("write");
    file.read_exact_at(&mut [0; 4096], 0).expect("read");
    file.write_all_at(&[2; 4096], 0).expect("write");
    file.set_permissions(fs::Permissions::from_mode(0o600)).expect("fchmod");
    let before = reads();
    file.read_exact_at(&mut [0; 4096], 0).expect("read");
    assert_eq!(reads() - before, 1.0);
}

/// Both map one file, write into it in turn and sync: the last page that was written is seen.
#[test]
fn mapped_writers_in_turn_see_each_other() {
    const LENGTH: usize = 4096;
    let (_cluster, a, b) = two_mounts();
    fs::write(a.join("mapped"), vec![0; LENGTH]).expect("write");
    let open = |folder: &Path| File::options().read(true).write(true).open(folder.join("mapped")).expect("open");
    let files = [open(&a), open(&b)];
    let mut mappings = [&files[0], &files[1]].map(|file| SharedMapping::of(file, LENGTH).expect("mmap"));
    for round in 0..size(60, 200, 10_000) {
        let (mine, other, at) = (round % 2, 1 - round % 2, round % LENGTH);
        let byte = (round % 250 + 1) as u8;
        mappings[mine].bytes_mut()[at] = byte;
        mappings[mine].sync().expect("msync");
        let mut seen = [0];
        files[other].read_exact_at(&mut seen, at as u64).expect("read");
        assert_eq!(seen[0], byte, "round {round}: a read on the other mount");
        assert_eq!(mappings[other].bytes_mut()[at], byte, "round {round}: the other mapping");
    }
    assert_eq!(files[0].metadata().expect("fstat").size(), LENGTH as u64);
}

/// What a mount still has to do for a write that has returned never costs its program the news of the next call.
#[test]
fn a_file_that_grew_elsewhere_is_read_to_its_end_whenever_that_is() {
    const LONGEST: u64 = 1 << 19;
    let (_cluster, a, b) = two_mounts();
    // Alone when it opens the file, so it keeps pages.
    let kept = open(&b.join("grows"));
    kept.write_all_at(&[1; 8192], 0).expect("write");
    let (grows, mut length) = (open(&a.join("grows")), 8192);
    for round in 0..size(150, 150, 10_000) as u64 {
        kept.write_all_at(&[2; 100], round % 4000).expect("write");
        // The read comes at any time from then on, up to some 20 ms.
        let (begun, pause) = (Instant::now(), Duration::from_micros(round % 150 * 100));
        while begun.elapsed() < pause {}
        grows.write_all_at(&[3; 50], length).expect("write");
        let mut seen = [0; 50];
        let count = kept.read_at(&mut seen, length).expect("read");
        assert_eq!((count, seen), (50, [3; 50]), "round {round}: bytes behind the old end, {length}");
        length += 50;
        if length > LONGEST {
            grows.set_len(8192).expect("truncate");
            length = 8192;
        }
    }
}

#[test]
fn a_mount_that_removes_many_files_is_back_after_another_leader() {
    change_the_leader_after_many_removals(TIMEOUT);
}

/// A mount has no leases until its kernel has forgotten all that it was told under the last leader. Of removed files the
/// kernel knows nothing, which is said again after pauses: these must not add up.
#[test]
fn a_mount_that_removes_many_files_is_back_in_time() {
    change_the_leader_after_many_removals(Duration::from_secs(5));
}

fn change_the_leader_after_many_removals(back_within: Duration) {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let folder = cluster.mount(1).join("churn");
    fs::create_dir(&folder).expect("mkdir");
    let check_ins = || cluster.log("mount1").matches("checks in with another leader").count();
    let (follower, before) = (cluster.follower(), check_ins());
    let paths: Vec<PathBuf> = (0..1_000).map(|number| folder.join(number.to_string())).collect();
    paths.iter().for_each(|path| drop(File::create(path).expect("create")));
    sync(&folder);
    for path in &paths {
        fs::metadata(path).and_then(|_| fs::remove_file(path)).expect("stat and unlink");
    }
    cluster.administer(&["node", "lead", &follower]);
    wait_until("the mount to check in", back_within, || check_ins() > before);
}

/// Creates a file whose attributes the kernel has cached, runs `grow` on it, and meanwhile waits until `probe` shows
/// more than the old size. A `statx` right after that must not show less. `hold` keeps `grow` from returning.
fn assert_size_never_goes_back<H>(
    path: &Path,
    flags: i32,
    hold: impl FnOnce() -> H,
    grow: impl FnOnce(&File) + Send,
    probe: impl Fn(&File) -> u64,
) {
    fs::write(path, b"old").expect("write");
    let file = File::options().read(true).write(true).custom_flags(flags).open(path).expect("open");
    file.sync_all().expect("fsync");
    std::thread::scope(|scope| {
        let held = hold();
        for _ in 0..3 {
            assert_eq!(file.metadata().expect("fstat").len(), 3);
        }
        scope.spawn(|| grow(&file));
        let begun = Instant::now();
        let probed = loop {
            match probe(&file) {
                3 => assert!(begun.elapsed() < TIMEOUT, "the file does not grow"),
                size => break size,
            }
            std::thread::sleep(Duration::from_micros(100));
        };
        // Only the size is requested: a read invalidates the access time, which would make the kernel ask anyway.
        let shown = statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::SIZE).expect("statx").stx_size;
        drop(held);
        assert!(shown >= probed, "statx shows {shown} bytes after an earlier call has seen {probed}");
    });
}

/// The kernel splits a large write into requests, and updates the size that it has cached only after the last one.
#[test]
fn the_size_never_goes_back_during_a_large_write() {
    let cluster = DevCluster::shared();
    let bytes = vec![7; 32 << 20];
    let uncached_size = |file: &File| {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
        statx(file, "", flags, StatxFlags::SIZE).expect("statx").stx_size
    };
    for round in 0..3 {
        let path = cluster.mount(1).join(format!("f{round}"));
        let grow = |file: &File| file.write_all_at(&bytes, 3).expect("write");
        assert_size_never_goes_back(&path, 0, || (), grow, uncached_size);
    }
}

/// The append cannot return while the chunk servers are stopped, but a read already sees its bytes.
#[test]
fn stat_shows_an_unfinished_append_that_a_read_has_seen() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let bytes = vec![7; 100_000];
    let stop = || [1, 2, 3].map(|number| cluster.freeze(&format!("chunk{number}")));
    let grow = |file: &File| file.write_all_at(&bytes, 3).expect("append");
    let readable = |file: &File| 3 + file.read_at(&mut [0; 10], 3).expect("read") as u64;
    let flags = libc::O_APPEND | libc::O_DSYNC | libc::O_NOATIME;
    assert_size_never_goes_back(&cluster.mount(1).join("file"), flags, stop, grow, readable);
}
