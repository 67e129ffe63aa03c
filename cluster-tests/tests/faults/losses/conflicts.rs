//! Another client changes what a frozen client has buffered. The other client's change stays. The frozen client keeps
//! its own data in the recovery directory, and reports the loss to its applications and to the administrator.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Shape, errno, open, program, wait_until};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::support::{
    BEYOND_SESSION, BOUND, LONG_SESSIONS, SHORT_SESSIONS, assert_contains, assert_still_locked, await_local_names,
    lock, sync,
};

const SECOND: &[u8] = b"written by the second client";

/// Returns whether a file at or below the path contains the bytes.
fn is_below(path: &Path, bytes: &[u8]) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| is_below(&entry.path(), bytes)),
        Err(_) => fs::read(path).is_ok_and(|data| data.windows(bytes.len()).any(|window| window == bytes)),
    }
}

fn is_kept_aside(cluster: &DevCluster, bytes: &[u8]) -> bool {
    is_below(&cluster.data().join("recovery"), bytes)
}

fn wait_until_reported(cluster: &DevCluster, path: &str, bytes: &[u8]) {
    let bound = BOUND / 4;
    wait_until(&format!("{path} in the recovery directory"), bound, || is_kept_aside(cluster, bytes));
    wait_until(&format!("{path} in the status"), bound, || {
        let status = cluster.output(&["status"]);
        String::from_utf8_lossy(&status.stdout).contains(path)
    });
}

#[track_caller]
fn assert_sync_fails_once(path: &Path) {
    assert_eq!(errno(sync(path)), Some(libc::EIO), "the first fsync of {}", path.display());
    sync(path).expect("a loss is reported once");
}

fn conflicting_writes(timeouts: &'static str, pause: Duration) {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts(timeouts));
    let (here, there) = (cluster.mount(1).join("work"), cluster.add_mount().join("work"));
    fs::create_dir(&here).expect("mkdir");
    let locked = lock(&here.join("lock"));
    let [mut kept_open, mut closed] = ["open", "closed"].map(|name| open(&here.join(name)));
    sync(&here).expect("fsync");

    fs::write(here.join("unrelated"), "unrelated").expect("write");
    kept_open.write_all(b"first client, open file").expect("write");
    closed.write_all(b"first client, closed file").expect("write");
    drop(closed);
    let (frozen, begun) = (cluster.freeze("mount1"), Instant::now());
    for name in ["open", "closed"] {
        let mut file = open(&there.join(name));
        file.write_all(SECOND).and_then(|()| file.sync_all()).expect("a frozen client does not block others");
    }
    sleep(pause.saturating_sub(begun.elapsed()));
    drop(frozen);

    assert_eq!(errno(kept_open.sync_all()), Some(libc::EIO), "the first fsync of the open file");
    kept_open.sync_all().expect("a loss is reported once");
    wait_until_reported(&cluster, "/work/open", b"first client, open file");
    wait_until_reported(&cluster, "/work/closed", b"first client, closed file");

    // Until an fsync has reported the loss, no application can build on the lost data.
    let (closed, renamed) = (here.join("closed"), here.join("renamed"));
    assert_eq!(errno(fs::rename(&closed, &renamed)), Some(libc::EIO), "rename");
    assert_eq!(errno(fs::hard_link(&closed, &renamed)), Some(libc::EIO), "link");
    assert_eq!(errno(open(&closed).write_at(b"x", 0)), Some(libc::EIO), "write");
    assert_eq!(errno(fs::write(here.join("DONE"), "")), Some(libc::EIO), "a marker");
    assert_eq!(errno(fs::remove_file(here.join("unrelated"))), Some(libc::EIO), "a removal");
    assert_sync_fails_once(&closed);
    fs::write(here.join("DONE"), "").expect("each file has reported its loss");
    assert_sync_fails_once(&here);
    fs::rename(&closed, &renamed).expect("rename after the report");

    for mount in [&here, &there] {
        assert_contains(&mount.join("open"), SECOND);
        assert_contains(&mount.join("renamed"), SECOND);
        assert_contains(&mount.join("unrelated"), b"unrelated");
    }
    assert_still_locked(&locked, &there.join("lock"));
}

#[test]
fn a_conflicting_write_is_kept_aside_and_reported_after_a_revocation() {
    conflicting_writes(LONG_SESSIONS, Duration::ZERO);
}

#[test]
fn a_conflicting_write_is_kept_aside_and_reported_after_an_expiry() {
    conflicting_writes(SHORT_SESSIONS, BEYOND_SESSION);
}

#[test]
fn a_conflicting_create_is_kept_aside_and_reported() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts(LONG_SESSIONS));
    await_local_names(&cluster);
    let (here, there) = (cluster.mount(1).join("work"), cluster.add_mount().join("work"));
    fs::create_dir(&here).and_then(|()| sync(&here)).expect("mkdir");

    for name in ["earlier", "disputed", "later"] {
        fs::write(here.join(name), format!("first client, {name} file")).expect("write");
    }
    let frozen = cluster.freeze("mount1");
    fs::write(there.join("disputed"), SECOND).and_then(|()| sync(&there.join("disputed"))).expect("write");
    drop(frozen);

    assert_sync_fails_once(&here);
    wait_until_reported(&cluster, "/work/disputed", b"first client, disputed file");
    for mount in [&here, &there] {
        assert_contains(&mount.join("disputed"), SECOND);
        assert_contains(&mount.join("earlier"), b"first client, earlier file");
    }
    // The replay of the operation log may stop at the conflict.
    let later = b"first client, later file";
    assert_eq!(fs::read(here.join("later")).ok(), fs::read(there.join("later")).ok(), "both clients agree");
    assert!(is_below(&there.join("later"), later) || is_kept_aside(&cluster, later), "the later file is nowhere");
    fs::write(here.join("new"), "new").and_then(|()| sync(&here)).expect("the client continues");
    assert_contains(&there.join("new"), b"new");
}

#[test]
fn a_lost_lock_stops_its_user_until_it_is_closed_or_cleared() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts(SHORT_SESSIONS));
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    let as_nobody = |script: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&here).uid(65534).gid(65534).status().expect("sh").success()
    };
    fs::set_permissions(&here, fs::Permissions::from_mode(0o777)).expect("chmod");
    for is_cleared in [false, true] {
        let (locked, mut data) = (lock(&here.join("lock")), open(&here.join("data")));
        sync(&here).expect("fsync");
        let frozen = cluster.freeze("mount1");
        let mut taken = open(&there.join("lock"));
        flock(&taken, FlockOperation::LockExclusive).expect("the holder expires");
        taken.write_all(SECOND).and_then(|()| taken.sync_all()).expect("write");
        drop((taken, frozen));

        assert_eq!(errno(locked.set_len(0)), Some(libc::ESTALE), "ftruncate");
        assert_eq!(errno(data.write_all(b"late")), Some(libc::EIO), "write");
        assert_eq!(errno(fs::create_dir(here.join("late"))), Some(libc::EIO), "mkdir");
        assert_eq!(errno(fs::write(here.join("data"), "late")), Some(libc::EIO), "a new descriptor");
        assert!(as_nobody("echo works > other"), "another user is not stopped");
        let status = String::from_utf8(cluster.output(&["status"]).stdout).expect("UTF-8");
        assert!(["/lock", "user 0", "--clear-losses"].iter().all(|text| status.contains(text)), "{status}");
        if is_cleared {
            let clear = |path: &Path| Command::new(program("cairn-mount")).arg("--clear-losses").arg(path).status();
            assert!(!clear(&here.join("data")).expect("run").success() && clear(&here).expect("run").success());
        } else {
            assert_eq!(flock(&locked, FlockOperation::Unlock), Err(Errno::STALE));
        }
        data.write_all(b"again").and_then(|()| data.sync_all()).expect("the user can continue");
        assert_contains(&there.join("lock"), SECOND);
    }
}
