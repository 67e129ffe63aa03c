//! Two mounts work against each other without rest: opposing renames, creates and unlinks in one
//! directory, appends to one file, stores into one mapping. Nothing hangs, no lease has to be revoked,
//! and no name and no byte is lost.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Shape, SharedMapping, names, size};

/// The longest time that one step of a loop may take on a quiet machine.
const STEP_MAX: Duration = Duration::from_secs(9);
/// Only turns a loop that never changes anything into a failure.
const TIMEOUT: Duration = Duration::from_secs(60);

/// When a pair of loops ends.
#[derive(Clone, Copy)]
enum Until {
    /// When each mount has made this many changes. The faster one continues until then.
    Changes(u64),
    /// After this time, in which each mount must have had several turns, and no step may exceed [`STEP_MAX`].
    Elapsed(Duration),
}

fn enough_changes() -> Until {
    Until::Changes(size(60, 400, 5_000) as u64)
}

struct Loops {
    cluster: DevCluster,
    roots: [PathBuf; 2],
}

impl Loops {
    fn start(folder: &str) -> Self {
        let cluster = DevCluster::with_shape(Shape::of(size(1, 3, 3)));
        cluster.add_mount();
        let roots = [1, 2].map(|number| cluster.mount(number).join(folder));
        fs::create_dir(&roots[0]).expect("mkdir");
        Self { cluster, roots }
    }

    /// Runs `step` with rising numbers on both mounts at once; answers how many each made. A step returns whether it
    /// has changed something.
    fn run(&self, what: &str, until: Until, step: impl Fn(usize, &Path, u64) -> bool + Sync) -> [u64; 2] {
        let (over, begun) = (AtomicBool::new(false), Instant::now());
        let progress = [0, 0].map(AtomicU64::new);
        let counts = std::thread::scope(|scope| {
            let loops = [0, 1].map(|actor| {
                let (over, step, root, progress) = (&over, &step, &self.roots[actor], &progress[actor]);
                scope.spawn(move || {
                    let mut made = 0;
                    while !over.load(Ordering::Relaxed) {
                        let start = Instant::now();
                        progress.fetch_add(u64::from(step(actor, root, made)), Ordering::Relaxed);
                        let took = start.elapsed();
                        let is_in_time = took < STEP_MAX || matches!(until, Until::Changes(_));
                        assert!(is_in_time, "{what}: step {made} on mount {} took {took:?}", actor + 1);
                        made += 1;
                    }
                    made
                })
            });
            let is_enough = || match until {
                Until::Changes(changes) => progress.iter().all(|made| made.load(Ordering::Relaxed) >= changes),
                Until::Elapsed(duration) => begun.elapsed() >= duration,
            };
            let least = || progress.iter().map(|made| made.load(Ordering::Relaxed)).min();
            let (mut seen, mut since) = (least(), Instant::now());
            while !is_enough() && since.elapsed() < TIMEOUT && !loops.iter().any(|running| running.is_finished()) {
                std::thread::sleep(Duration::from_millis(20));
                if least() != seen {
                    (seen, since) = (least(), Instant::now());
                }
            }
            over.store(true, Ordering::Relaxed);
            let counts = loops.map(|running| running.join().expect("a loop"));
            assert!(is_enough(), "{what}: a mount has stopped making changes: {progress:?}");
            counts
        });
        eprintln!("{what}: {} and {} steps in {:?}", counts[0], counts[1], begun.elapsed());
        for actor in [1, 2] {
            let log = self.cluster.log(&format!("mount{actor}"));
            assert!(!log.contains("has ended this session"), "{what}: mount {actor} lost its session:\n{log}");
        }
        self.cluster.assert_no_lease_incidents();
        assert!(counts.iter().all(|count| *count > 5), "{what}: a mount hardly got its turn: {counts:?}");
        counts
    }
}

/// The loser of a race finds nothing to move: that is an answer, anything else a fault.
fn moved(from: &Path, to: &Path) -> bool {
    match fs::rename(from, to) {
        Ok(()) => true,
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        Err(error) => panic!("mv {} {}: {error}", from.display(), to.display()),
    }
}

fn rename(until: Until) {
    let loops = Loops::start("renames");
    for folder in ["D1", "D2"] {
        fs::create_dir(loops.roots[0].join(folder)).expect("mkdir");
    }
    let files: Vec<String> = (0..4).map(|number| format!("file{number}")).collect();
    for name in &files {
        fs::write(loops.roots[0].join("D1").join(name), name).expect("write");
    }
    loops.run("mv D1/x D2 against mv D2/y D1", until, |actor, root, number| {
        let (from, to) = if actor == 0 { ("D1", "D2") } else { ("D2", "D1") };
        let name = &files[number as usize % files.len()];
        moved(&root.join(from).join(name), &root.join(to).join(name))
    });
    for root in &loops.roots {
        let [one, two] = ["D1", "D2"].map(|folder| BTreeSet::from_iter(names(&root.join(folder))));
        assert!(one.is_disjoint(&two), "a file is in both: {one:?} {two:?}");
        let all: BTreeSet<String> = one.union(&two).cloned().collect();
        assert_eq!(all, files.iter().cloned().collect(), "a file is lost or came from nowhere");
        for name in &files {
            let folder = if one.contains(name) { "D1" } else { "D2" };
            assert_eq!(fs::read_to_string(root.join(folder).join(name)).expect("read"), *name);
        }
    }
}

fn create_and_unlink(until: Until) {
    let loops = Loops::start("names");
    let counts = loops.run("create and unlink", until, |actor, root, number| {
        let path = root.join(format!("of{actor}-{number}"));
        fs::write(&path, format!("{actor} {number}")).expect("write");
        // Every tenth stays.
        if number % 10 != 0 {
            fs::remove_file(&path).expect("unlink");
        }
        // The other's files come and go beside it.
        match fs::File::create_new(root.join("wanted")) {
            Ok(_) => fs::remove_file(root.join("wanted")).expect("only its maker removes it"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::AlreadyExists, "{error}"),
        }
        true
    });
    let stays = |actor: usize| (0..counts[actor]).step_by(10).map(move |number| format!("of{actor}-{number}"));
    let expected: BTreeSet<String> = stays(0).chain(stays(1)).collect();
    for root in &loops.roots {
        assert_eq!(BTreeSet::from_iter(names(root)), expected);
        for name in &expected {
            let text = fs::read_to_string(root.join(name)).expect("read");
            assert_eq!(format!("of{}", text.replace(' ', "-")), *name);
        }
    }
}

fn append(until: Until) {
    let loops = Loops::start("appends");
    let counts = loops.run("append", until, |actor, root, number| {
        let mut file = File::options().append(true).create(true).open(root.join("log")).expect("open");
        file.write_all(format!("{actor} {number:010}\n").as_bytes()).expect("append");
        true
    });
    for root in &loops.roots {
        let text = fs::read_to_string(root.join("log")).expect("read");
        let mut next = [0_u64; 2];
        for line in text.lines() {
            let (actor, number) = line.split_once(' ').unwrap_or_else(|| panic!("a torn line {line:?}"));
            let actor: usize = actor.parse().unwrap_or_else(|_| panic!("a torn line {line:?}"));
            assert_eq!(number.parse(), Ok(next[actor]), "lost, doubled or out of order: {line:?}");
            next[actor] += 1;
        }
        assert_eq!(next, counts);
    }
}

/// Each mount stores into its own pages of one file through a shared mapping. The last page wins, so
/// nothing may be lost between pages that only one of them writes.
fn store_into_mappings(until: Until) {
    const PAGE: usize = 4096;
    const PAGES: usize = 16;
    let loops = Loops::start("mapped");
    fs::write(loops.roots[0].join("map"), vec![0_u8; PAGE * PAGES]).expect("write");
    let mappings = [0, 1].map(|actor| {
        let file = File::options().read(true).write(true).open(loops.roots[actor].join("map")).expect("open");
        std::sync::Mutex::new(SharedMapping::of(&file, PAGE * PAGES).expect("mmap"))
    });
    let counts = loops.run("mmap and msync", until, |actor, _, number| {
        let mut mapping = mappings[actor].lock().expect("not poisoned");
        let page = (number as usize * 2 + actor) % PAGES;
        mapping.bytes_mut()[page * PAGE..page * PAGE + 8].copy_from_slice(&(number + 1).to_le_bytes());
        mapping.sync().expect("msync");
        true
    });
    drop(mappings);
    for root in &loops.roots {
        let bytes = fs::read(root.join("map")).expect("read");
        for (actor, made) in counts.into_iter().enumerate() {
            for page in (actor..PAGES).step_by(2) {
                // The newest number of this actor that falls on this page.
                let newest = (1..=made).rev().find(|n| ((n - 1) as usize * 2 + actor) % PAGES == page);
                let stored = u64::from_le_bytes(bytes[page * PAGE..page * PAGE + 8].try_into().expect("8 bytes"));
                assert_eq!(stored, newest.unwrap_or(0), "page {page} of mount {}", actor + 1);
            }
        }
    }
}

#[test]
fn opposing_renames() {
    rename(enough_changes());
}

#[test]
fn creates_and_unlinks_in_one_directory() {
    create_and_unlink(enough_changes());
}

#[test]
fn appends_to_one_file() {
    append(enough_changes());
}

#[test]
fn stores_into_one_mapped_file() {
    store_into_mappings(enough_changes());
}

#[test]
fn both_mounts_get_their_turns_in_time() {
    let until = Until::Elapsed(Duration::from_secs(size(4, 4, 60) as u64));
    for run in [rename, create_and_unlink, append, store_into_mappings] {
        run(until);
    }
}
