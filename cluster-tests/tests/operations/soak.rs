//! A cluster that works for a long time on data that does not grow: nothing else grows either. Two mounts make, change,
//! lock, list, rename and remove files of a fixed set of names; a third comes and goes, in order or killed; leaders change.
//! `CAIRN_SCALE=100` makes it long, and `CAIRN_SOAK_TABLE=FILE`
//! keeps what was measured (tab-separated, for a plot).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Raise, Seed, Usage, is_alive, size, wait_until};
use cairn_runtime::machine::Machine;
use rand::RngExt;
use rand::rngs::StdRng;

/// Names that each worker uses, in its own folder and in one that all share.
const NAMES: u32 = 40;
/// Contents that files have: the same blocks again and again.
const SIZES: &[usize] = &[0, 100, 3_000, 3_000, 3_000, 20_000, 70_000, 1_200_000];
/// Looks at the cluster in a run.
const SAMPLES: u32 = 60;

/// How much more there may be in the last third of a run than in the one before, and what it is about: caches and tables in
/// memory fill up, compaction comes in waves, and a chunk server makes room for its next segment at once.
const ALLOWED: &[(&str, f64)] = &[
    (" memory", 48.0),
    (" threads", 6.0),
    (" descriptors", 24.0),
    (" files sst", 20.0),
    (" files", 4.0),
    (" bytes segment", 34.0),
    (" bytes log", 96.0),
    (" bytes", 24.0),
    (" log", 0.5),
];

/// What the manual states for caches, in MiB, and some more for the program itself: up to there it may grow. A metadata
/// server that has little to do fills its tables in memory within hours.
const STATED: &[(&str, f64)] = &[("meta", 330.0), ("mount", 200.0)];

/// A pool keeps as many threads as its largest burst took, such as that after a leader's pause. Up to so many in a program,
/// and one for each processor, they are no leak: that adds some with each operation or each mount, and goes beyond.
const POOLED_THREADS: usize = 64;

fn stated(name: &str) -> f64 {
    if name.ends_with(" threads") {
        let more_fuse_threads = Machine::current().defaults(0).fuse_threads - Machine::SMALL.defaults(0).fuse_threads;
        return (POOLED_THREADS + Machine::current().cores + more_fuse_threads) as f64;
    }
    let stated = STATED.iter().find(|(program, _)| name.starts_with(program) && name.ends_with(" memory"));
    stated.map_or(0.0, |(_, limit)| *limit)
}

fn allowed(name: &str) -> f64 {
    ALLOWED.iter().find(|(part, _)| name.contains(part)).expect("every kind has a limit").1
}

/// One of the things that programs do. Others change the same names: what is not there just now is no fault.
fn step(folder: &Path, dice: &mut StdRng) -> std::io::Result<()> {
    let path = |dice: &mut StdRng| folder.join(format!("f{}", dice.random_range(0..NAMES)));
    let (one, other) = (path(dice), path(dice));
    let content = vec![b'x'; SIZES[dice.random_range(0..SIZES.len())]];
    match dice.random_range(0..12) {
        0..3 => fs::write(one, content),
        3 => {
            let mut file = File::options().write(true).create(true).truncate(false).open(one)?;
            file.write_all(&content)?;
            file.sync_all()
        }
        4 => fs::remove_file(one),
        5 => fs::rename(one, other),
        6 => {
            let file = File::options().write(true).create(true).truncate(false).open(one)?;
            file.lock()?;
            file.unlock()
        }
        7 => fs::read_dir(folder)?.try_for_each(|entry| entry?.metadata().map(drop)),
        8 => {
            let inside = folder.join("folder").join("inner");
            fs::create_dir_all(&inside)?;
            fs::remove_dir(inside)
        }
        _ => fs::read(one).map(drop),
    }
}

fn work(folders: [&Path; 2], mut dice: StdRng, over: &AtomicBool, done: &AtomicU64) {
    while !over.load(Ordering::Relaxed) {
        let folder = folders[usize::from(dice.random_ratio(1, 4))];
        match step(folder, &mut dice) {
            Ok(()) => {}
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EEXIST | libc::ENOTEMPTY)) => {}
            Err(error) => panic!("a program saw an error in {}: {error}", folder.display()),
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
}

/// Every few seconds a mount comes or goes, or the leader is silent for so long that another takes over.
fn unrest(cluster: &DevCluster, dice: &mut StdRng) {
    match dice.random_range(0..3) {
        0 => {
            let leader = cluster.freeze(&cluster.leader());
            std::thread::sleep(Duration::from_secs(2));
            drop(leader);
        }
        kill => {
            let (pid, path) = (cluster.pid("mount3").expect("mount3 runs"), cluster.mount(3));
            fs::write(path.join("visitor"), b"was here").expect("write");
            if kill == 1 {
                cluster.kill9("mount3");
            } else {
                assert!(Command::new("umount").arg(path).status().expect("umount").success());
                wait_until("the end of mount3", Duration::from_secs(30), || !is_alive(pid));
            }
            cluster.up();
        }
    }
}

/// What grew from the second to the last third, by its medians.
fn grown(samples: &[Usage]) -> Vec<String> {
    let third = samples.len() / 3;
    let medians = |samples: &[Usage]| -> BTreeMap<String, f64> {
        let mut values: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        for (name, value) in samples.iter().flatten() {
            values.entry(name.clone()).or_default().push(*value);
        }
        let median = |mut values: Vec<f64>| {
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        };
        values.into_iter().map(|(name, values)| (name, median(values))).collect()
    };
    let (before, after) = (medians(&samples[third..2 * third]), medians(&samples[2 * third..]));
    let mut grown = Vec::new();
    for (name, after) in after {
        let before = before.get(&name).copied().unwrap_or_default();
        if after - before > allowed(&name) && after > stated(&name) {
            grown.push(format!("{name}: {before:.1}, then {after:.1}"));
        }
    }
    grown
}

fn table(samples: &[(f64, Usage)]) -> String {
    let names: std::collections::BTreeSet<&String> = samples.iter().flat_map(|(_, usage)| usage.keys()).collect();
    let head = names.iter().map(|name| name.as_str());
    let mut text = std::iter::once("second").chain(head).collect::<Vec<_>>().join("\t") + "\n";
    for (second, usage) in samples {
        let value = |name: &&String| usage.get(*name).map_or_else(String::new, |value| format!("{value:.2}"));
        let values = names.iter().map(value);
        text += &(std::iter::once(format!("{second:.0}")).chain(values).collect::<Vec<_>>().join("\t") + "\n");
    }
    text
}

/// RocksDB keeps one endless text file beside each database unless it is told a size.
fn databases_bound_their_own_logs(cluster: &DevCluster) {
    let found = Command::new("find").arg(cluster.data()).args(["-name", "OPTIONS-*"]).output().expect("find");
    let files = String::from_utf8_lossy(&found.stdout).lines().map(str::to_owned).collect::<Vec<_>>();
    assert!(files.len() >= 9, "each of six servers has a database, and metadata servers have two: {files:?}");
    for file in files {
        // An older file may be removed meanwhile.
        let Ok(options) = fs::read_to_string(&file) else { continue };
        let value = |key: &str| {
            let line = options.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix('='));
            line.and_then(|value| value.parse::<u64>().ok()).unwrap_or_else(|| panic!("{file} has no {key}"))
        };
        let (bytes, files) = (value("max_log_file_size"), value("keep_log_file_num"));
        assert!(bytes > 0 && bytes * files <= 64 << 20, "{file}: {files} files of {bytes} bytes");
        assert!(value("max_manifest_file_size") <= 64 << 20, "{file}: the manifest is read at each start");
    }
}

#[test]
fn nothing_grows_but_the_data() {
    let seed = Seed::new("soak");
    let length = Duration::from_secs(size(18, 18, 3_600) as u64);
    let cluster = DevCluster::start();
    cluster.add_mount();
    cluster.add_mount();
    databases_bound_their_own_logs(&cluster);
    let shared = "shared";
    fs::create_dir(cluster.mount(1).join(shared)).expect("mkdir");
    let (over, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let mut samples = Vec::new();
    std::thread::scope(|scope| {
        let _end = Raise(&over);
        for number in 0..4 {
            let mount = cluster.mount(number % 2 + 1);
            let (own, shared) = (mount.join(format!("own{number}")), mount.join(shared));
            fs::create_dir(&own).expect("mkdir");
            let (dice, over, done) = (seed.rng(number as u64), &over, &done);
            scope.spawn(move || work([&own, &shared], dice, over, done));
        }
        let mut dice = seed.rng(100);
        let (start, pause) = (Instant::now(), length / SAMPLES);
        let mut last_unrest = Instant::now();
        // A slow machine runs longer, so that the medians always have enough samples.
        while start.elapsed() < length || samples.len() < SAMPLES as usize / 2 {
            std::thread::sleep(pause.min(Duration::from_secs(30)));
            samples.push((start.elapsed().as_secs_f64(), cluster.usage()));
            if last_unrest.elapsed() > Duration::from_secs(4).max(length / 200) {
                unrest(&cluster, &mut dice);
                last_unrest = Instant::now();
            }
            if let Some(file) = std::env::var_os("CAIRN_SOAK_TABLE") {
                fs::write(file, table(&samples)).expect("the table can be written");
            }
        }
    });
    eprintln!("soak: {} operations in {length:?}, {} samples", done.load(Ordering::Relaxed), samples.len());
    let grown = grown(&samples.into_iter().map(|(_, usage)| usage).collect::<Vec<_>>());
    assert!(grown.is_empty(), "these grow although the data does not:\n{}", grown.join("\n"));
}

#[test]
fn what_grows_is_found() {
    let sample = |memory: f64| Usage::from([("meta1 memory".to_owned(), memory), ("meta1 threads".to_owned(), 20.0)]);
    let run = |memory: fn(f64) -> f64| grown(&Vec::from_iter((0..60).map(f64::from).map(memory).map(sample)));
    assert!(run(|at| 100.0 + at % 20.0).is_empty());
    assert!(run(|at| 20.0 + 5.0 * at).is_empty(), "it is stated");
    let found = run(|at| 200.0 + 5.0 * at);
    assert!(found.len() == 1 && found[0].starts_with("meta1 memory"), "{found:?}");
}

#[test]
fn threads_of_a_burst_are_no_leak() {
    let run = |threads: fn(u32) -> u32| {
        let sample = |at| Usage::from([("chunk1 threads".to_owned(), f64::from(threads(at)))]);
        grown(&(0..60).map(sample).collect::<Vec<_>>())
    };
    assert_eq!(run(|at| if at < 40 { 12 } else { 30 }), [""; 0]);
    assert_eq!(run(|at| 12 + 20 * at).len(), 1);
}
