//! An ordinary user whom a lost lock or name stops can find the cause, and so can the administrator.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use cairn_cluster_tests::harness::{DevCluster, Shape, errno, open, program, wait_until};
use rustix::fs::{FlockOperation, flock};
use serde_json::json;

use super::support::{BOUND, SHORT_SESSIONS, await_local_names, sync};

const USER: u32 = 65534;

#[test]
fn a_stopped_user_finds_the_program_and_the_removed_lock_file() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts(SHORT_SESSIONS));
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    fs::set_permissions(&here, fs::Permissions::from_mode(0o777)).expect("chmod");
    // The user may be unable to reach the directory of the programs.
    let copy = tempfile::tempdir().expect("a directory");
    fs::set_permissions(&copy, fs::Permissions::from_mode(0o755)).expect("chmod");
    fs::copy(program("cairn-mount"), copy.path().join("cairn-mount")).expect("a copy");
    let shell = |user: u32, script: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", script]).env("COPY", copy.path()).current_dir(&here).uid(user).gid(user);
        command
    };
    let listing = |user| {
        let output = shell(user, "$COPY/cairn-mount --list-stops .").output().expect("sh");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    // The process that requests the lock ends at once. `cat` keeps the lock until its input ends.
    let script = "exec 9>job.lock; flock 9; : >ready; exec cat";
    let mut holder = shell(USER, script).stdin(Stdio::piped()).spawn().expect("sh");
    wait_until("the file is locked", BOUND, || here.join("ready").exists());
    sync(&here).expect("fsync");
    let frozen = cluster.freeze("mount1");
    let taken = open(&there.join("job.lock"));
    flock(&taken, FlockOperation::LockExclusive).expect("the holder loses its lock");
    fs::remove_file(there.join("job.lock")).expect("unlink");
    drop((taken, frozen));

    assert!(!shell(USER, "echo text >notes").output().expect("sh").status.success());
    assert!(cluster.log("mount1").contains("refusing a change"));
    let (own, process) = (listing(USER), format!("process {} (cat)", holder.id()));
    assert!(["path: /job.lock\n", &process, "remedy: end the program"].iter().all(|it| own.contains(it)), "{own}");
    assert_eq!((listing(0), listing(1234)), (own, "No loss stops you on this mount.\n".to_owned()));
    let stop = || cluster.json(&["status"])["stopped"][0]["stops"][0].clone();
    wait_until("the status shows the stop", BOUND, || stop()["user"] == USER);
    assert_eq!(stop()["processes"], json!([{ "pid": holder.id(), "command": "cat" }]));
    let status = String::from_utf8(cluster.output(&["status"]).stdout).expect("UTF-8");
    assert!(status.contains("A loss stops users on") && status.contains("user 65534  /job.lock"), "{status}");

    drop(holder.stdin.take());
    holder.wait().expect("the holder ends");
    wait_until("the status shows no stop", BOUND, || cluster.json(&["status"])["stopped"] == json!([]));
    assert!(shell(USER, "echo text >notes").status().expect("sh").success());
}

#[test]
fn the_loser_of_a_mkdir_changes_nothing_until_it_has_synced_the_directory() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts(SHORT_SESSIONS));
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    await_local_names(&cluster);
    ["locks", "data"].iter().for_each(|name| fs::create_dir(here.join(name)).expect("mkdir"));
    let mut data = open(&here.join("data/file"));
    sync(&here).expect("fsync");
    fs::create_dir(here.join("locks/job")).expect("mkdir");
    let frozen = cluster.freeze("mount1");
    fs::create_dir(there.join("locks/job")).and_then(|()| sync(&there)).expect("the first client expires");
    drop(frozen);

    assert_eq!(errno(sync(&here.join("data"))), Some(libc::EIO), "any directory reports the loss");
    assert_eq!(errno(data.write_all(b"late")), Some(libc::EIO), "write");
    assert_eq!(errno(fs::remove_dir(here.join("locks/job"))), Some(libc::EIO), "the winner's lock");
    let listing = Command::new(program("cairn-mount")).arg("--list-stops").arg(&here).output().expect("it starts");
    let listing = String::from_utf8(listing.stdout).expect("UTF-8");
    assert!(listing.contains("path: /locks\n") && listing.contains("run `sync` on the directory"), "{listing}");
    assert_eq!(errno(sync(&here.join("locks"))), Some(libc::EIO), "the directory reports the loss");
    data.write_all(b"again").and_then(|()| data.sync_all()).expect("the user can continue");
}
