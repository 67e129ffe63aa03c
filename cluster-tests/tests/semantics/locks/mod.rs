//! Locks of flock(2) and fcntl(2) from two mounts at once: who is kept out, who waits, what ends a lock.

mod counters;
mod ends;
mod failures;
mod kinds;
mod request_timeout;
mod shared_memory;
mod unseen;
mod waits;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_cluster_tests::harness::{Cases, DevCluster, Locker, Shape, wait_for};

/// A case, given a folder on two mounts.
type Case = fn(&Path, &Path);

/// A case that also gets the time within which each of its waits must end.
type WakingCase = fn(&Path, &Path, Duration);

/// How soon a wait on one mount ends after an unlock on the other, if the machine is idle.
const WOKEN: Duration = Duration::from_millis(1000);
/// The error of a request that conflicts with a lock and does not wait.
const KEPT_OUT: i32 = libc::EAGAIN;
/// Only turns a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A file, from both mounts.
fn file(one: &Path, two: &Path, name: &str) -> (PathBuf, PathBuf) {
    fs::write(one.join(name), b"").expect("write");
    (one.join(name), two.join(name))
}

/// Two processes that have a file open for writing as `f`, one on each mount.
fn two_lockers(one: &Path, two: &Path, name: &str) -> (Locker, Locker) {
    let (here, there) = file(one, two, name);
    (Locker::with("f", "w", &here), Locker::with("f", "w", &there))
}

/// What is as on every file system of Linux.
const ORDINARY: &[(&str, Case)] = &[
    ("flock excludes", kinds::flock_excludes),
    ("fcntl ranges", kinds::fcntl_ranges),
    ("up and down", kinds::up_and_down),
    ("flock and fcntl do not meet", kinds::flock_and_fcntl_do_not_meet),
    ("open file descriptions", kinds::open_file_descriptions),
    ("threads", kinds::threads),
    ("another process namespace", kinds::another_process_namespace),
    ("a file without a name", kinds::a_file_without_a_name),
    ("closes", ends::closes),
    ("forked workers", kinds::forked_workers),
    ("one descriptor with two kinds", kinds::one_descriptor_with_two_kinds),
    ("reopened files", ends::reopened_files),
];
/// Waits that end as on every file system of Linux.
const WAKING: &[(&str, WakingCase)] = &[
    ("duplicates and children", ends::duplicates_and_children),
    ("readers", ends::readers),
    ("kill of the holder", ends::kill_of_the_holder),
    ("waits are woken", waits::woken),
    ("interrupted waits", waits::interrupted),
    ("killed waits", waits::killed),
];

fn run_waking(cases: &mut Cases, one: &Path, two: &Path, within: Duration) {
    for (name, case) in WAKING {
        cases.run(&[(*name, |one: &Path, two: &Path| case(one, two, within))], one, two);
    }
}

/// Waits until the leader has queued the request in which a process is blocked.
fn wait_until_queued(cluster: &DevCluster, waiter: &Locker) {
    wait_until_some_wait(cluster, waiter, |pid| pid == i64::from(waiter.pid()));
}

fn wait_until_some_wait(cluster: &DevCluster, waiter: &Locker, is_waiter: impl Fn(i64) -> bool) {
    wait_for(&format!("the leader to queue the request of process {}", waiter.pid()), TIMEOUT, || {
        let locks = cluster.json(&["locks"]);
        locks["waiting"].as_array()?.iter().filter_map(|lock| lock["pid"].as_i64()).any(&is_waiter).then_some(())
    });
}

#[test]
fn locks_hold_across_mounts_and_end_with_their_owner() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let mut cases = Cases::from_environment();
    cases.run(ORDINARY, &one, &two);
    run_waking(&mut cases, &one, &two, TIMEOUT);
    let queued = |waiter: &Locker| wait_until_queued(&cluster, waiter);
    cases.run(&[("deadlock", |one: &Path, two: &Path| waits::deadlock(one, two, queued))], &one, &two);
    // An ordinary user's client may not trace its callers in a guest, and then cannot recognize OFD locks.
    if rustix::process::geteuid().is_root() {
        cases.run(&[("no deadlock of open files", waits::no_deadlock_of_open_files)], &one, &two);
    }
    // A local file system has no processes of other machines, and Linux does not promise an order of waits.
    cases.run(&[("who is in the way", kinds::who_is_in_the_way)], &one, &two);
    cases.run(&[("the order of waits", |one: &Path, two: &Path| waits::in_order(one, two, queued))], &one, &two);
    cases.run(&[("shown to administrators", |one: &Path, two: &Path| shown(&cluster, one, two))], &one, &two);
    cases.finish();
}

/// The time includes the kernel and the delivery of signals. `wakeups` checks the client and the leader in paused time.
#[test]
fn waits_end_in_time() {
    let cluster = DevCluster::start();
    let (one, two, local) = (cluster.mount(1), cluster.add_mount(), cluster.outside());
    let mut cases = Cases::from_environment();
    run_waking(&mut cases, &local, &local, WOKEN);
    run_waking(&mut cases, &one, &two, WOKEN);
    cases.finish();
    cluster.assert_no_kernel_timeouts();
}

/// `cairnctl locks` shows who has a lock and who waits for it.
fn shown(cluster: &DevCluster, one: &Path, two: &Path) {
    let (mut a, mut b) = two_lockers(one, two, "file");
    a.expect("posix f wr 5 10 try", "ok");
    b.waits("posix f rd 0 0 wait");
    wait_until_queued(cluster, &b);
    let locks = |path: &str| cluster.json(&["locks", "--path", path]);
    let told = locks("/shown-to-administrators/file");
    let lock = |kind: &str| {
        assert_eq!(told[kind].as_array().map(Vec::len), Some(1), "{told}");
        let lock = &told[kind][0];
        (lock["kind"].clone(), lock["write"].clone(), lock["start"].clone(), lock["end"].clone(), lock["pid"].clone())
    };
    assert_eq!(lock("held"), ("posix".into(), true.into(), 5.into(), 14.into(), a.pid().into()));
    assert_eq!(lock("waiting"), ("posix".into(), false.into(), 0.into(), serde_json::Value::Null, b.pid().into()));
    assert_ne!(told["held"][0]["session"], told["waiting"][0]["session"]);
    assert_eq!(locks("/")["held"], serde_json::json!([]));
}

/// What the cases expect is what Linux does.
#[test]
fn a_local_file_system_behaves_like_that() {
    let folder = tempfile::tempdir().expect("temporary folder");
    let mut cases = Cases::from_environment();
    let folder = folder.path();
    cases.run(ORDINARY, folder, folder);
    run_waking(&mut cases, folder, folder, TIMEOUT);
    // The kernel has queued a request as soon as its process is blocked.
    cases.run(&[("deadlock", |one: &Path, two: &Path| waits::deadlock(one, two, |_| ()))], folder, folder);
    cases.run(&[("no deadlock of open files", waits::no_deadlock_of_open_files)], folder, folder);
    cases.finish();
}
