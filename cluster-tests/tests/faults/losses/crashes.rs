//! The successor of a supervised client that is killed stores the buffered changes, and keeps the locks.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{Cases, DevCluster, Raise, Shape, names, open, require_sqlite, wait_until};

use super::supervised::Supervised;
use super::support::{BOUND, assert_contains, assert_still_locked, lock, sync};

/// A case gets its directory on the supervised mount and on another mount.
type Case = fn(&Supervised, &Path, &Path);

const CASES: &[(&str, Case)] = &[
    ("a closed file is synced later", a_closed_file_is_synced_later),
    ("names are synced later", names_are_synced_later),
    ("a new version is renamed later", a_new_version_is_renamed_later),
    ("a stream continues", a_stream_continues),
    ("an append returns its outcome", an_append_returns_its_outcome),
    ("a lock is kept", a_lock_is_kept),
    ("an SQLite connection continues", an_sqlite_connection_continues),
    ("many files are open", many_files_are_open),
];

#[test]
fn a_crash_of_a_supervised_client_loses_nothing() {
    require_sqlite();
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (mount, mut cases) = (Supervised::start(&cluster), Cases::from_environment());
    for (name, case) in CASES {
        if cases.selects(name) {
            let there = cluster.mount(1);
            cases.run_one(name, &there, |folder| case(&mount, &mount.point().join(folder), &there.join(folder)));
        }
    }
    cases.finish();
}

fn a_closed_file_is_synced_later(mount: &Supervised, here: &Path, there: &Path) {
    let path = here.join("table");
    fs::write(&path, [b'o'; 8192]).and_then(|()| sync(&path)).expect("write");
    mount.kill_after(|| open(&path).write_all(&[b'n'; 8192]).expect("write"));
    sync(&path).expect("fsync");
    assert_contains(&there.join("table"), &[b'n'; 8192]);
}

fn names_are_synced_later(mount: &Supervised, here: &Path, there: &Path) {
    // The client changes a directory that it has created without asking the leader.
    let (here, there) = (here.join("own"), there.join("own"));
    fs::create_dir(&here).expect("mkdir");
    for name in ["current", "next", "obsolete"] {
        fs::write(here.join(name), name).and_then(|()| sync(&here.join(name))).expect("write");
    }
    mount.kill_after(|| {
        fs::rename(here.join("next"), here.join("current")).expect("rename");
        fs::remove_file(here.join("obsolete")).expect("unlink");
        fs::create_dir(here.join("directory")).expect("mkdir");
        fs::write(here.join("directory/new"), "new").expect("write");
    });
    sync(&here).expect("fsync");
    for mount in [&there, &here] {
        assert_eq!(names(mount), ["current", "directory"]);
        assert_contains(&mount.join("current"), b"next");
        assert_contains(&mount.join("directory/new"), b"new");
    }
}

fn a_new_version_is_renamed_later(mount: &Supervised, here: &Path, there: &Path) {
    fs::write(here.join("head"), b"old".repeat(1000)).expect("write");
    let mut next = File::create_new(here.join("head.lock")).expect("create");
    next.sync_all().and_then(|()| sync(here)).expect("fsync");
    mount.kill_after(move || next.write_all(&b"new".repeat(1000)).expect("write"));
    fs::rename(here.join("head.lock"), here.join("head")).expect("rename");
    assert_contains(&there.join("head"), &b"new".repeat(1000));
}

fn a_stream_continues(mount: &Supervised, here: &Path, there: &Path) {
    let mut log = open(&here.join("log"));
    log.write_all(b"synced ").and_then(|()| log.sync_all()).expect("write");
    mount.kill_after(|| log.write_all(b"buffered ").expect("write"));
    // The successor's own buffers survive too.
    mount.kill_after(|| log.write_all(b"again ").expect("write"));
    log.write_all(b"later").expect("write");
    assert_contains(&there.join("log"), b"synced buffered again later");
    log.sync_all().expect("fsync");
}

/// A synchronous append is in progress nearly all the time, and a buffered one returns at once.
fn an_append_returns_its_outcome(mount: &Supervised, here: &Path, there: &Path) {
    let (count, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let append = |name: &str, flags: i32| {
        let mut file =
            File::options().append(true).create(true).custom_flags(flags).open(here.join(name)).expect("open");
        let lines = (0..usize::MAX).take_while(|_| !done.load(Ordering::SeqCst)).map(|number| format!("{number}\n"));
        let written = lines.inspect(|line| {
            file.write_all(line.as_bytes()).expect("no append fails");
            count.fetch_add(usize::from(flags != 0), Ordering::SeqCst);
        });
        let written: String = written.collect();
        assert_contains(&there.join(name), written.as_bytes());
    };
    let wait_for_appends = || {
        let goal = count.load(Ordering::SeqCst) + 20;
        wait_until("further appends", BOUND, || count.load(Ordering::SeqCst) >= goal);
    };
    std::thread::scope(|scope| {
        let _finish = Raise(&done);
        scope.spawn(|| append("buffered", 0));
        scope.spawn(|| append("synchronous", libc::O_DSYNC));
        (0..2).for_each(|_| mount.kill_after(wait_for_appends));
        wait_for_appends();
    });
}

fn a_lock_is_kept(mount: &Supervised, here: &Path, there: &Path) {
    let locked = mount.kill_after(|| lock(&here.join("lock")));
    assert_still_locked(&locked, &there.join("lock"));
}

/// A Python program that prints an empty line, and then waits until the test closes its input.
struct Waiting(Child);

impl Waiting {
    fn start(program: &str, path: &Path, count: usize) -> Self {
        let mut command = Command::new("python3");
        command.args(["-c", program]).arg(path).arg(count.to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("Python starts");
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().expect("a pipe")).read_line(&mut line).expect("read");
        assert_eq!(line, "\n", "the program has failed before the crash");
        Self(child)
    }

    fn finish(mut self) {
        let status = self.0.wait().expect("wait");
        assert!(status.success(), "the program has ended with {status}");
    }
}

const DATABASE: &str = "
import sqlite3, sys
database, count = sqlite3.connect(sys.argv[1], isolation_level=None), int(sys.argv[2])
database.executescript('pragma journal_mode=wal; pragma synchronous=normal; create table t(n)')
for n in range(count):
    database.execute('insert into t values(?)', (n,))
print(flush=True)
sys.stdin.read()
database.execute('insert into t values(?)', (count,))
assert database.execute('select n from t order by n').fetchall() == [(n,) for n in range(count + 1)]
assert database.execute('pragma integrity_check').fetchall() == [('ok',)]
database.close()
";

fn an_sqlite_connection_continues(mount: &Supervised, here: &Path, _: &Path) {
    mount.kill_after(|| Waiting::start(DATABASE, &here.join("db"), 20)).finish();
}

const OPEN_FILES: &str = "
import os, resource, sys
directory, count = sys.argv[1], int(sys.argv[2])
resource.setrlimit(resource.RLIMIT_NOFILE, (count + 100, count + 100))
os.mkdir(directory)
files = [os.open(f'{directory}/{n}', os.O_RDWR | os.O_CREAT) for n in range(count)]
for file in files:
    os.write(file, b'before ')
print(flush=True)
sys.stdin.read()
for file in files:
    os.write(file, b'after')
    os.close(file)
os.fsync(os.open(directory, os.O_RDONLY))
";

/// Kills the client while programs have 1,000 files open each. Returns how long a call then had to wait.
fn crash_with_open_files(mount: &Supervised, here: &Path, there: &Path, programs: usize) -> Duration {
    const EACH: usize = 1000;
    let start = |number: usize| Waiting::start(OPEN_FILES, &here.join(number.to_string()), EACH);
    let (waiting, killed) = mount.kill_after(|| (Vec::from_iter((0..programs).map(start)), Instant::now()));
    File::create_new(here.join("first call")).expect("create");
    let waited = killed.elapsed();
    waiting.into_iter().for_each(Waiting::finish);
    for number in 0..programs * EACH {
        assert_contains(&there.join(format!("{}/{}", number / EACH, number % EACH)), b"before after");
    }
    waited
}

fn many_files_are_open(mount: &Supervised, here: &Path, there: &Path) {
    crash_with_open_files(mount, here, there, 1);
}

#[test]
fn calls_continue_within_five_seconds_of_a_crash_with_30000_open_files_in_time() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mount = Supervised::start(&cluster);
    let waited = crash_with_open_files(&mount, mount.point(), &cluster.mount(1), 30);
    eprintln!("the first call has waited for {waited:?}");
    assert!(waited < Duration::from_secs(5), "the first call has waited for {waited:?}");
}
