//! Healthy clients that need each other's leases at the same time. Each case occupies a resource that a release could
//! wait for. No lease may be taken by force, no byte may be lost, and no call may wait for long.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{Cases, DevCluster, SharedMapping, errno, size, wait_for};
use rustix::fs::{FlockOperation, flock};

const MIB: usize = 1 << 20;
/// The longest time that a call may take. A deadlock lasts for at least the 10 s of an exclusive lease.
const BOUND: Duration = Duration::from_secs(9);
/// The time after which the leader no longer regards a file as contended, and the clients cache its pages again.
const SETTLING: Duration = Duration::from_secs(2);
const SIDES: [usize; 2] = [0, 1];

/// One directory, as each of the three mounts shows it.
type Views = [PathBuf; 3];
type Case = fn(&DevCluster, &Views);
type Call<'a> = Box<dyn FnOnce() + Send + 'a>;

fn open(path: impl AsRef<Path>) -> File {
    File::options().read(true).write(true).open(path).expect("open")
}

fn create_sparse(path: PathBuf, length: usize) {
    File::create(path).and_then(|file| file.set_len(length as u64)).expect("create");
}

/// A file that is open for writing and mapped.
struct Mapped {
    file: File,
    mapping: SharedMapping,
}

impl Mapped {
    fn open(path: PathBuf, length: usize) -> Self {
        let file = open(path);
        Self { mapping: SharedMapping::of(&file, length).expect("mmap"), file }
    }

    fn fill(&mut self) {
        self.mapping.bytes_mut().fill(b'm');
    }
}

fn assert_filled(path: PathBuf, length: usize) {
    let stored = fs::read(&path).expect("read").iter().take(length).filter(|byte| **byte == b'm').count();
    assert_eq!(stored, length, "the bytes that were stored through the mapping of {}", path.display());
}

/// Runs `prepare` and then all calls at the same time, and checks how long the calls take.
fn run_together(calls: Vec<Call<'_>>, prepare: impl FnOnce()) {
    let start = &Barrier::new(calls.len() + 1);
    let begun = thread::scope(|scope| {
        for call in calls {
            scope.spawn(move || {
                start.wait();
                call();
            });
        }
        prepare();
        start.wait();
        Instant::now()
    });
    assert!(begun.elapsed() < BOUND, "the calls took {:?}", begun.elapsed());
}

fn after<'a>(milliseconds: u64, call: impl FnOnce() + Send + 'a) -> Call<'a> {
    Box::new(move || {
        sleep(Duration::from_millis(milliseconds));
        call();
    })
}

/// Each client has more mapped files with modified pages than it initially has notifier threads.
fn many_mapped_files(_: &DevCluster, views: &Views) {
    let names = |side: usize| (0..6).map(move |number| format!("{side}-{number}"));
    SIDES.into_iter().flat_map(names).for_each(|name| create_sparse(views[0].join(name), 2 * MIB));
    let paths = |on: usize, of: usize| names(of).map(move |name| views[on].join(name));
    let mut own: Vec<_> = SIDES.iter().flat_map(|side| paths(*side, *side)).map(|it| Mapped::open(it, MIB)).collect();
    let foreign: Vec<_> = SIDES.iter().flat_map(|side| paths(*side, 1 - side)).collect();
    foreign.iter().for_each(|path| _ = fs::metadata(path).expect("stat"));
    sleep(SETTLING);
    let opened = parking_lot::Mutex::new(Vec::new());
    let calls = foreign.iter().map(|path| {
        after(0, || {
            let file = open(&*path);
            opened.lock().push(file);
        })
    });
    run_together(calls.collect(), || own.iter_mut().for_each(Mapped::fill));
    own.iter().for_each(|mapped| mapped.file.sync_all().expect("fsync"));
    foreign.into_iter().for_each(|path| assert_filled(path, MIB));
}

/// Each client's read-ahead of the other's file occupies all background requests, which a writeback also needs.
fn read_ahead(_: &DevCluster, views: &Views) {
    const LENGTH: usize = 32 * MIB;
    let path = |on: usize, of: usize| views[on].join(of.to_string());
    SIDES.into_iter().for_each(|side| create_sparse(path(0, side), LENGTH));
    let mut foreign = SIDES.map(|side| Mapped::open(path(side, 1 - side), LENGTH));
    sleep(SETTLING);
    let mut own = SIDES.map(|side| Mapped::open(path(side, side), 4 * MIB));
    let calls = foreign.iter_mut().map(|mapped| {
        after(0, || {
            // Each of these scattered pages needs a request of its own.
            for part in mapped.mapping.bytes_mut().chunks_mut(64 << 10) {
                // SAFETY: The range is part of a live mapping, and this advice does not change its contents.
                assert_eq!(unsafe { libc::madvise(part.as_mut_ptr().cast(), 1, libc::MADV_WILLNEED) }, 0);
            }
            assert_eq!(std::hint::black_box(mapped.mapping.bytes_mut()[8 * MIB]), 0);
        })
    });
    run_together(calls.collect(), || own.iter_mut().for_each(hold_and_fill));
    own.iter().for_each(|mapped| mapped.file.sync_all().expect("fsync"));
    SIDES.into_iter().for_each(|side| assert_filled(path(2, side), 4 * MIB));
}

/// Acquires the exclusive lease with a write, and then modifies all mapped pages.
fn hold_and_fill(mapped: &mut Mapped) {
    mapped.file.write_all_at(b"m", 0).expect("write");
    mapped.fill();
}

/// Lock requests occupy the request slots, while a truncation that needs a slot blocks the writeback of its file.
fn locks_and_truncation(_: &DevCluster, views: &Views) {
    const LENGTH: usize = 4 * MIB;
    let path = |on: usize, of: usize| views[on].join(of.to_string());
    SIDES.into_iter().for_each(|side| create_sparse(path(0, side), LENGTH));
    let foreign: Vec<_> = (0..220).map(|at| File::open(path(at % 2, 1 - at % 2)).expect("open")).collect();
    let mut own = SIDES.map(|side| Mapped::open(path(side, side), LENGTH));
    let extended = own.each_ref().map(|mapped| mapped.file.try_clone().expect("dup"));
    sleep(SETTLING / 4);
    let locks = foreign.iter().map(|file| after(0, move || flock(file, FlockOperation::LockShared).expect("flock")));
    let truncations = extended.iter().map(|file| after(30, || file.set_len(2 * LENGTH as u64).expect("ftruncate")));
    run_together(locks.chain(truncations).collect(), || own.iter_mut().for_each(hold_and_fill));
    own.iter().for_each(|mapped| mapped.file.sync_all().expect("fsync"));
    SIDES.into_iter().for_each(|side| assert_filled(path(2, side), LENGTH));
}

/// Two clients take over each other's file and sync it. A removal recalls each lease a second time, and mapped files
/// keep the former holders busy, so the second recalls outlive the leases.
fn second_recall(cluster: &DevCluster, views: &Views) {
    let name = |side: usize| format!("directory{side}/file");
    let busy: Vec<_> = (0..10).map(|number| (number % 2, format!("busy{number}"))).collect();
    for side in SIDES {
        // A client uses its operation log once it has created a directory.
        fs::create_dir(views[side].join(format!("own{side}"))).expect("mkdir");
        fs::write(views[side].join(format!("own{side}/file")), b"").expect("create");
        fs::create_dir(views[2].join(format!("directory{side}"))).expect("mkdir");
        create_sparse(views[2].join(name(side)), 0);
    }
    busy.iter().for_each(|(_, name)| create_sparse(views[2].join(name), MIB));
    let files = &SIDES.map(|on| SIDES.map(|of| open(views[on].join(name(of)))));
    let mut mapped: Vec<_> = busy.iter().map(|(side, name)| Mapped::open(views[*side].join(name), MIB)).collect();
    let watched: Vec<_> = busy.iter().map(|(_, name)| File::open(views[2].join(name)).expect("open")).collect();
    sleep(SETTLING);
    mapped.iter_mut().for_each(Mapped::fill);
    SIDES.into_iter().for_each(|side| _ = fs::metadata(views[2].join(name(side))).expect("stat"));
    let mut expected: Vec<u8> = (0..200_000).map(|_| rand::random()).collect();
    sleep(Duration::from_millis(120));
    SIDES.into_iter().for_each(|side| files[side][side].write_all_at(&expected, 0).expect("write"));
    sleep(Duration::from_millis(120));

    // The first recalls cannot finish during this short pause, so both clients take over at the same moment.
    let paused = ["chunk1", "chunk2"].map(|server| cluster.freeze(server));
    let mut calls = vec![after(300, || drop(paused))];
    for side in SIDES {
        let (file, path) = (&files[side][1 - side], views[2].join(name(side)));
        calls
            .push(after(0, || file.write_all_at(b"taken", 0).and_then(|()| file.sync_all()).expect("write and fsync")));
        calls.push(after(250, || fs::remove_file(path).expect("unlink")));
    }
    let chmod = |file: &File| file.set_permissions(Permissions::from_mode(0o600)).expect("fchmod");
    calls.extend(watched.iter().map(|file| after(100, move || chmod(file))));
    run_together(calls, || ());

    expected[..5].copy_from_slice(b"taken");
    for file in files.iter().flatten() {
        let mut stored = vec![0; expected.len()];
        file.sync_all().and_then(|()| file.read_exact_at(&mut stored, 0)).expect("fsync and read");
        assert!(stored == expected, "a file differs from what was written");
    }
    mapped.iter().for_each(|mapped| mapped.file.sync_all().expect("fsync"));
    busy.iter().for_each(|(_, name)| assert_filled(views[2].join(name), MIB));
}

/// The time limit of a recall leaves enough time to write back the modified pages of a file.
fn recall_publishes_a_mapping(_: &DevCluster, views: &Views) {
    const LENGTH: usize = 256 << 10;
    create_sparse(views[0].join("file"), LENGTH);
    let mut mapped = Mapped::open(views[0].join("file"), LENGTH);
    hold_and_fill(&mut mapped);
    assert_filled(views[1].join("file"), LENGTH);
}

/// Another client forces the writeback of a mapped page that a full quota refuses.
fn refused_writeback(cluster: &DevCluster, views: &Views) {
    let path = views[0].join("file");
    fs::write(&path, vec![b'x'; 100_000]).and_then(|()| open(&path).set_len(MIB as u64)).expect("write");
    let directory = format!("/{}", views[0].file_name().expect("a name").display());
    cluster.administer(&["quota", "set", &directory, "--bytes", "50K"]);
    let is_full = || (errno(fs::write(views[0].join("probe"), b"x")) == Some(libc::EDQUOT)).then_some(());
    wait_for("the quota to refuse writes", Duration::from_secs(30), is_full);
    sleep(SETTLING);
    let mut mapped = Mapped::open(path, MIB);
    // Only the stored bytes are written, and a single one would fit into the file's rounded usage.
    mapped.mapping.bytes_mut()[MIB / 2..][..4096].fill(1);
    fs::set_permissions(views[1].join("file"), Permissions::from_mode(0o600)).expect("chmod");
    assert_eq!(errno(mapped.file.write_all_at(b"y", 0)), None, "an overwrite needs no space");
    assert_eq!(errno(mapped.mapping.sync()), Some(libc::EDQUOT));
    assert_eq!(errno(mapped.file.sync_all()), None, "the refusal is reported once");
    let [here, there] = [0, 1].map(|view| fs::read(views[view].join("file")).expect("read"));
    assert_eq!((&there[..2], there[MIB / 2]), (&b"yx"[..], 0));
    assert!(here == there, "the refused page is still visible");
}

const CASES: &[(&str, Case)] = &[
    ("a recall publishes a mapping", recall_publishes_a_mapping),
    ("a refused writeback", refused_writeback),
    ("many mapped files", many_mapped_files),
    ("read-ahead", read_ahead),
    ("locks and truncation", locks_and_truncation),
    ("a second recall", second_recall),
];

#[test]
fn healthy_clients_never_wait_for_each_other_in_a_circle() {
    let cluster = DevCluster::start();
    let mounts = [cluster.mount(1), cluster.add_mount(), cluster.add_mount()];
    let mut cases = Cases::from_environment();
    for round in 0..size(1, 3, 20) {
        for (name, case) in CASES {
            if cases.selects(name) {
                cases.run_one(&format!("{name} {round}"), &mounts[2], |directory| {
                    let before = cluster.lease_incidents();
                    case(&cluster, &mounts.each_ref().map(|mount| mount.join(directory)));
                    assert_eq!(cluster.lease_incidents(), before, "evictions, revocations and forbidden waits");
                });
            }
        }
    }
    cases.finish();
}

/// More calls wait for a paused client than a connection has streams.
#[test]
fn waiting_calls_let_unrelated_calls_finish_in_time() {
    const THREADS: usize = 5000;
    const PAUSE: Duration = Duration::from_secs(6);
    let cluster = DevCluster::start();
    let (healthy, other) = (cluster.mount(1), cluster.add_mount());
    let held = File::create(other.join("held")).expect("create");
    let watched = File::open(healthy.join("held")).expect("open");
    let unrelated = File::create(healthy.join("unrelated")).expect("create");
    let start = Barrier::new(THREADS + 1);
    let (mut longest, mut written) = (Duration::ZERO, 0);
    thread::scope(|scope| {
        for _ in 0..THREADS {
            let stat = || {
                start.wait();
                assert_eq!(watched.metadata().expect("fstat").len(), 8);
            };
            thread::Builder::new().stack_size(128 << 10).spawn_scoped(scope, stat).expect("a thread");
        }
        held.write_all_at(b"buffered", 0).expect("write");
        let _paused = cluster.freeze("mount2");
        let paused_at = Instant::now();
        start.wait();
        sleep(PAUSE / 4);
        while paused_at.elapsed() < PAUSE {
            let begun = Instant::now();
            unrelated.write_all_at(b"x", written).and_then(|()| unrelated.sync_all()).expect("write and fsync");
            (longest, written) = (longest.max(begun.elapsed()), written + 1);
            sleep(Duration::from_millis(100));
        }
    });
    assert!(longest < Duration::from_millis(1500), "an unrelated fsync took {longest:?}");
    assert!(!cluster.log("mount1").contains("could not be renewed"), "a keep-alive found no stream");
    held.sync_all().expect("the paused client has lost nothing");
    assert_eq!(fs::read(other.join("unrelated")).expect("read"), vec![b'x'; written as usize]);
    cluster.assert_no_lease_incidents();
}
