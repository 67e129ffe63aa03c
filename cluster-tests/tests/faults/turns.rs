//! Programs on several mounts append to one file and count under a lock, while the leader or a mount is killed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, size, wait_until};
use rustix::fs::{FlockOperation, flock};

/// The timeout of every wait, which only detects a hang.
const BOUND: Duration = Duration::from_secs(120);

/// An operation on a file, which receives the numbers of the program and of the repetition.
type Operation = fn(&File, u64, u64) -> io::Result<()>;

/// A program that repeats an operation until it is stopped or fails.
struct Program {
    done: Arc<AtomicU64>,
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<io::Result<()>>,
}

impl Program {
    fn start(file: File, number: u64, operation: Operation) -> Self {
        let (done, is_stopped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (counted, stop) = (done.clone(), is_stopped.clone());
        let thread = std::thread::spawn(move || {
            while !stop.load(Ordering::SeqCst) {
                operation(&file, number, counted.load(Ordering::SeqCst))?;
                counted.fetch_add(1, Ordering::SeqCst);
            }
            file.sync_all()
        });
        Self { done, is_stopped, thread }
    }

    /// Returns the number of completed operations, and how the program has ended.
    fn stop(self) -> (u64, io::Result<()>) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let result = self.thread.join().expect("the program");
        (self.done.load(Ordering::SeqCst), result)
    }

    fn finish(self) -> u64 {
        let (done, result) = self.stop();
        result.map(|()| done).expect("an operation")
    }
}

/// Starts a program on each mount.
fn start(mounts: &[PathBuf], name: &str, appends: bool, operation: Operation) -> Vec<Program> {
    let open =
        |mount: &Path| File::options().read(true).write(true).append(appends).create(true).open(mount.join(name));
    (0..).zip(mounts).map(|(number, mount)| Program::start(open(mount).expect("open"), number, operation)).collect()
}

fn wait_for_progress(programs: &[Program]) {
    for program in programs {
        let goal = program.done.load(Ordering::SeqCst) + 30;
        wait_until("progress", BOUND, || program.done.load(Ordering::SeqCst) >= goal || program.thread.is_finished());
    }
}

fn record(program: u64, number: u64) -> [u8; 8] {
    (program << 56 | number).to_le_bytes()
}

fn append(mut file: &File, program: u64, number: u64) -> io::Result<()> {
    file.write_all(&record(program, number))
}

fn increment(file: &File, syncs: bool) -> io::Result<()> {
    let mut count = [0; 8];
    flock(file, FlockOperation::LockExclusive)?;
    file.read_exact_at(&mut count, 0)?;
    file.write_all_at(&(u64::from_le_bytes(count) + 1).to_le_bytes(), 0)?;
    if syncs {
        file.sync_data()?;
    }
    Ok(flock(file, FlockOperation::Unlock)?)
}

fn count(path: &Path) -> u64 {
    u64::from_le_bytes(fs::read(path).expect("read").try_into().expect("eight bytes"))
}

/// Returns the mounts, which all have a file with a counter of 0.
fn mounts(cluster: &DevCluster) -> Vec<PathBuf> {
    fs::write(cluster.mount(1).join("counter"), [0; 8]).expect("write");
    let more = (1..size(3, 3, 16)).map(|_| cluster.add_mount());
    std::iter::once(cluster.mount(1)).chain(more).collect()
}

#[test]
fn no_append_and_no_count_is_lost_when_the_leader_dies() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let mounts = mounts(&cluster);
    let appenders = start(&mounts, "log", true, append);
    let counters = start(&mounts, "counter", false, |file, _, _| increment(file, false));
    let progress = || [&appenders, &counters].into_iter().for_each(|programs| wait_for_progress(programs));
    progress();
    cluster.kill9(&cluster.leader());
    cluster.leader();
    progress();

    let appended = Vec::from_iter(appenders.into_iter().map(Program::finish));
    assert_eq!(counters.into_iter().map(Program::finish).sum::<u64>(), count(&mounts[0].join("counter")));
    let mut stored = vec![0; mounts.len()];
    for found in fs::read(mounts[0].join("log")).expect("read").chunks(8) {
        let next = &mut stored[usize::from(found[7])];
        assert_eq!(found, record(found[7].into(), *next));
        *next += 1;
    }
    assert_eq!(stored, appended);
}

#[test]
fn no_synced_count_is_lost_when_a_mount_dies_with_the_lock() {
    // The session of the dead mount cannot time out during the test, so only its replacement frees the lock.
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts("session_ms=3600000"));
    let mounts = mounts(&cluster);
    let mut counters = start(&mounts, "counter", false, |file, _, _| increment(file, true));
    wait_for_progress(&counters);
    let held = File::options().read(true).write(true).open(mounts[1].join("counter")).expect("open");
    flock(&held, FlockOperation::LockExclusive).expect("flock");
    held.write_all_at(&count(&mounts[1].join("counter")).to_le_bytes(), 0).expect("write");
    cluster.kill9("mount2");
    drop(held);
    let (on_dead_mount, result) = counters.remove(1).stop();
    assert!(result.is_err(), "the program has not noticed the end of its mount");
    cluster.up();
    wait_for_progress(&counters);
    let counted = on_dead_mount + counters.into_iter().map(Program::finish).sum::<u64>();
    // The program on the dead mount may have been between its unlock and its count.
    assert!((counted..=counted + 1).contains(&count(&mounts[0].join("counter"))), "{counted} were counted");
}
