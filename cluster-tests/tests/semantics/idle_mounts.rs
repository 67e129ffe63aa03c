//! A mount that has been idle shows every change of another client or an administrator.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, names, wait_until, write_synced};
use cairn_proto::limits::EXCLUSIVE_LEASE;

/// Only turns a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(120);
const SIZE: usize = 1 << 20;

#[test]
fn an_idle_mount_sees_all_changes_even_after_a_failover() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let (idle, busy) = (cluster.mount(1), cluster.add_mount());
    // The gauge rises before the leader has agreed. The leader then stores the idleness ahead of any later commit.
    let is_idle = |line: &str| line.contains("/mount1 ") && line.contains("  idle");
    let rest = || {
        wait_until("an idle mount", TIMEOUT, || cluster.administer(&["session", "list"]).lines().any(is_idle));
        write_synced(busy.join("gone"), "x");
    };
    write_synced(busy.join("file"), vec![0; SIZE]);
    for round in 1..=2 {
        write_synced(busy.join("gone"), "x");
        assert_eq!(fs::read(idle.join("file")).expect("read"), vec![round - 1; SIZE]);
        assert_eq!((names(&idle), idle.join("made").exists()), (vec!["file".to_owned(), "gone".to_owned()], false));
        rest();
        if round == 2 {
            cluster.kill9(&cluster.leader());
        }

        // Neither the size nor the time shows that the data has changed.
        let file = File::options().write(true).open(busy.join("file")).expect("open");
        let modified = file.metadata().and_then(|found| found.modified()).expect("fstat");
        file.write_all_at(&vec![round; SIZE], 0).expect("write");
        file.set_modified(modified).expect("utimens");
        file.set_permissions(Permissions::from_mode(0o600 + u32::from(round))).expect("fchmod");
        drop(file);
        fs::rename(busy.join("gone"), busy.join("made")).expect("rename");
        assert_eq!(cluster.counter("mount1", "cairn_mount_idle", ""), 1.0);

        assert_eq!(fs::read(idle.join("file")).expect("read"), vec![round; SIZE], "round {round}");
        assert_eq!(fs::metadata(idle.join("file")).expect("stat").mode() & 0o777, 0o600 + u32::from(round));
        assert_eq!((idle.join("gone").exists(), idle.join("made").exists()), (false, true));
        assert_eq!(names(&idle), ["file", "made"]);
        fs::remove_file(idle.join("made")).expect("unlink");
    }
}

#[test]
fn without_a_grant_calls_are_refused_instead_of_timing_out() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    write_synced(cluster.mount(1).join("file"), "data");
    let idle = OwnMount::with_flags(&cluster, "idle", &["--idle-after-s", "1"]);
    let awake = OwnMount::with_flags(&cluster, "awake", &["--idle-after-s", "0"]);
    let read = || [&idle, &awake].map(|mount| fs::read(mount.point().join("file")).map_err(|error| error.kind()));
    assert!(read().iter().all(Result::is_ok));
    let is_idle = |line: &str| line.contains("/idle ") && line.contains("  idle");
    wait_until("an idle mount", TIMEOUT, || cluster.administer(&["session", "list"]).lines().any(is_idle));

    cluster.administer(&["grant", "remove", "mount1"]);
    // After this time, a client doubts that its session exists.
    std::thread::sleep(EXCLUSIVE_LEASE + Duration::from_secs(1));
    assert_eq!(read(), [Err(ErrorKind::PermissionDenied), Err(ErrorKind::PermissionDenied)]);
    cluster.administer(&["grant", "add", "mount1", "--folder", "/"]);
    wait_until("new sessions", TIMEOUT, || read().iter().all(|found| found.as_deref() == Ok(b"data")));
}

#[test]
fn a_client_that_loses_its_grant_with_buffered_changes_is_refused_instead_of_timing_out() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let directory = cluster.mount(1).join("directory");
    fs::create_dir(&directory).expect("mkdir");
    write_synced(cluster.mount(1).join("file"), "data");
    std::thread::scope(|scope| {
        scope.spawn(|| (0..u32::MAX).find(|number| fs::write(directory.join(number.to_string()), "x").is_err()));
        wait_until("buffered changes", TIMEOUT, || directory.join("100").exists());
        cluster.administer(&["grant", "remove", "mount1"]);
    });
    std::thread::sleep(EXCLUSIVE_LEASE + Duration::from_secs(1));
    let read = || fs::read(cluster.mount(1).join("file")).map_err(|error| error.kind());
    assert_eq!(read(), Err(ErrorKind::PermissionDenied));
    cluster.administer(&["grant", "add", "mount1", "--folder", "/"]);
    wait_until("a new session", TIMEOUT, || read().as_deref() == Ok(b"data"));
}
