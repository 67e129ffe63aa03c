//! An ordinary user whom a lost lock stops can find the program, and so can the administrator.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use cairn_cluster_tests::harness::{DevCluster, Shape, open, program, wait_until};
use rustix::fs::{FlockOperation, flock};
use serde_json::json;

use super::support::{BOUND, SHORT_SESSIONS, sync};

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
