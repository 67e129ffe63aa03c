//! How a client's exit looks to the process that started it. The status is 0 after an unmount. After a fault, the
//! client exits with an error and its reason, so that systemd restarts it. No argument of an application's call causes
//! a fault, and a lost session does not end the client.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, program, wait_until};
use cairn_runtime::mount_table;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// Longest time until a mount is there, or gone, or back.
const BOUND: Duration = Duration::from_secs(30);

/// Starts a client, and waits until it has logged that it serves the mount.
fn start(cluster: &DevCluster, name: &str) -> OwnMount {
    let own = OwnMount::with_flags(cluster, name, &[]);
    wait_until("the mount", BOUND, || own.log().contains(" mounted "));
    own
}

/// Returns the number of the client's newest session.
fn newest_session(own: &OwnMount) -> String {
    let log = own.log();
    let opened = log.lines().rfind(|line| line.contains("session opened")).expect("a session");
    opened.split("session=").nth(1).and_then(|rest| rest.split_whitespace().next()).expect("its number").to_owned()
}

fn run(program: &str, arguments: &[&str], path: &Path) -> bool {
    Command::new(program).args(arguments).arg(path).status().expect("it starts").success()
}

/// Cuts the kernel's connection with a mount, as an administrator does with one that hangs.
fn abort(cluster: &DevCluster, device: &str) -> io::Result<()> {
    let control = cluster.outside().join("control");
    fs::create_dir_all(&control)?;
    mount("fusectl", &control, "fusectl", MountFlags::empty(), None::<&CStr>)?;
    let aborted = fs::write(control.join(device).join("abort"), b"1");
    unmount(&control, UnmountFlags::empty())?;
    aborted
}

#[test]
fn a_mount_says_how_it_has_ended() {
    let cluster = DevCluster::with_shape(Shape::of(1));

    let mut own = start(&cluster, "unmounted");
    let file = own.point().join("file");
    for time in ["@-9223372036854775808", "@9223372036854775807", "@-1"] {
        for _ in 0..3 {
            // Linux may refuse a time; the mount lives on.
            run("touch", &["-d", time], &file);
        }
        fs::metadata(&file).expect("the mount answers");
    }
    assert!(run("umount", &[], own.point()));
    assert_eq!(own.process.exit(BOUND).code(), Some(0));

    let mut own = start(&cluster, "forced");
    assert!(run("umount", &["-f"], own.point()));
    assert_eq!(own.process.exit(BOUND).code(), Some(0));

    let mut own = start(&cluster, "aborted");
    let device = mount_table::at(own.point()).expect("the mount table").expect("it is mounted").device;
    abort(&cluster, device.trim_start_matches("0:")).expect("its connection is cut");
    assert!(own.process.exit(BOUND).code().is_some_and(|code| code != 0));
    assert!(own.log().contains("FUSE connection was aborted"));
    fs::write(own.point().join("file"), b"lost").expect_err("the mount point is still taken");

    let mut own = start(&cluster, "evicted");
    let held = File::create(own.point().join("held")).expect("create");
    held.sync_all().expect("fsync");
    let session = newest_session(&own);
    let config = cluster.config("admin");
    let cairnctl = program("cairnctl").into_os_string().into_string().expect("paths of tests are UTF-8");
    assert!(run("timeout", &["60", &cairnctl, "session", "evict", "--session", &session, "--config"], &config));
    wait_until("another session", BOUND, || newest_session(&own) != session);
    fs::write(own.point().join("evicted"), b"it is back").expect("write");
    (&held).write_all(b"as if nothing had been").expect("a file that was open all the time");
    held.sync_all().expect("fsync");
    drop(held);
    assert!(run("umount", &[], own.point()));
    assert_eq!(own.process.exit(BOUND).code(), Some(0));
}
