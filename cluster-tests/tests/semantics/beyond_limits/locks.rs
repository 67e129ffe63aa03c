//! File locks under contention, around close, and at the limit of a session.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Locker, Shape, allow_many_open_files, errno, wait_for};
use cairn_proto::tunables::Tunables;
use rustix::fs::{FlockOperation, flock};

/// How long the leader reserves a lock for the waiter whose turn it is.
const TURN: Duration = Duration::from_secs(2);

fn open(path: &Path, write: bool) -> File {
    OpenOptions::new().read(true).write(write).create(write).truncate(false).open(path).expect("open")
}

/// Sets a POSIX write lock on one byte without waiting.
fn lock_byte(file: &File, offset: usize) -> io::Result<()> {
    let (l_type, l_whence) = (libc::F_WRLCK as _, libc::SEEK_SET as _);
    let lock = libc::flock { l_type, l_whence, l_start: offset as _, l_len: 1, l_pid: 0 };
    // SAFETY: the call only reads the lock, which outlives it.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLK, &raw const lock) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The server would refuse a lock beyond the limit when it is told of it, so the client must not grant one.
#[test]
fn locally_granted_locks_count_towards_the_limit_of_the_session() {
    allow_many_open_files();
    let cluster = DevCluster::shared();
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    fs::create_dir(one.join("many")).expect("mkdir");
    let (most, per_file) =
        (Tunables::PRODUCTION.locks_per_session as usize, Tunables::PRODUCTION.local_locks_per_file / 2);
    let files: Vec<File> = (0..most / per_file).map(|number| open(&one.join(format!("many/{number}")), true)).collect();
    for file in &files {
        (0..per_file).for_each(|number| lock_byte(file, 2 * number).expect("a lock within the limit"));
    }
    assert_eq!(errno(lock_byte(&files[0], 1000)), Some(libc::ENOLCK));
    assert_eq!(errno(lock_byte(&open(&two.join("many/1"), true), 0)), Some(libc::EAGAIN));
    // Joining two ranges makes room for another one.
    lock_byte(&files[0], 1).expect("a lock that joins two");
    lock_byte(&files[0], 1000).expect("a lock within the limit");
}

#[test]
fn a_contended_lock_passes_to_every_waiter() {
    pass_a_lock_through_its_waiters();
}

/// `locks::wakeups` checks the same in paused time, without the kernel.
#[test]
fn a_contended_lock_passes_to_the_next_waiter_in_time() {
    let took = pass_a_lock_through_its_waiters();
    assert!(took < TURN, "a waiter waited for the end of a turn: {took:?}");
}

/// Returns the time from the holder's unlock until every waiter has had the lock.
fn pass_a_lock_through_its_waiters() -> Duration {
    const WAITERS: usize = 6;
    let cluster = DevCluster::with_shape(Shape::of(1));
    let path = cluster.mount(1).join("file");
    let holder = open(&path, true);
    // The client holds the file exclusively, and after its first locks it could grant further ones locally.
    for _ in 0..50 {
        flock(&holder, FlockOperation::LockExclusive).expect("lock");
    }
    let wait = || {
        let file = open(&path, true);
        flock(&file, FlockOperation::LockExclusive).expect("lock");
        flock(&file, FlockOperation::Unlock).expect("unlock");
    };
    let released = thread::scope(|scope| {
        (0..WAITERS).for_each(|_| drop(scope.spawn(wait)));
        wait_for("all waiters are queued", Duration::from_secs(30), || {
            let report: serde_json::Value =
                serde_json::from_slice(&cluster.output(&["locks", "--json"]).stdout).ok()?;
            (report["waiting"].as_array()?.len() == WAITERS).then_some(())
        });
        flock(&holder, FlockOperation::Unlock).expect("unlock");
        Instant::now()
    });
    let took = released.elapsed();
    flock(&holder, FlockOperation::NonBlockingLockExclusive).expect("the last waiter has unlocked");
    took
}

#[test]
fn no_lock_outlives_the_close_of_its_file() {
    let cluster = DevCluster::shared();
    let (one, two) = (cluster.mount(1).join("file"), cluster.add_mount().join("file"));
    let mut contents = vec![0; 16 << 20];
    rand::fill(&mut contents[..]);
    fs::write(&one, contents).expect("write");
    for (paths, write) in [([&one, &one], false), ([&one, &one], true), ([&one, &two], false), ([&one, &two], true)] {
        for round in 0..100 {
            let file = open(paths[round % 2], write);
            let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
            assert_eq!(locked, Ok(()), "round {round} on {paths:?}, opened for writing: {write}");
            if round % 25 == 0 {
                // Read-ahead that is in flight at the close delays the kernel's RELEASE.
                file.read_exact_at(&mut vec![0; 256 << 10], (round as u64 / 25) << 22).expect("read");
            }
        }
    }
    let (mut holder, mut other) = (Locker::start(), Locker::with("f", "w", &two));
    for _ in 0..50 {
        holder.open("f", "r", &one);
        holder.expect("ofd f rd 0 10 try", "ok");
        other.refused("ofd f wr 0 10 try", libc::EAGAIN);
        holder.expect("close f", "ok");
        other.expect("getofd f wr 0 10", "free");
    }
}

#[test]
fn closing_any_read_only_descriptor_ends_the_posix_locks_of_the_process() {
    let cluster = DevCluster::shared();
    let (one, two) = (cluster.mount(1).join("file"), cluster.add_mount().join("file"));
    fs::write(&one, b"x").expect("write");
    for other_path in [&one, &two] {
        // All three descriptors exist before the file has any lock.
        let mut holder = Locker::with("first", "r", &one);
        holder.open("second", "r", &one);
        holder.expect("dup first duplicate", "ok");
        let mut other = Locker::with("f", "w", other_path);
        for closed in ["duplicate", "second", "first"] {
            holder.expect("posix first rd 0 10 try", "ok");
            other.refused("posix f wr 0 10 try", libc::EAGAIN);
            holder.expect(&format!("close {closed}"), "ok");
            other.expect("posix f wr 0 10 try", "ok");
            other.expect("posix f un 0 10 try", "ok");
        }
    }
}
