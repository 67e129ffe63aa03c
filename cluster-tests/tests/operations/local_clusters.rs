//! `cairnctl dev` acts only on the processes and mounts of its own cluster, and reports what really happened.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{
    DevCluster, Shape, any_file_contains, cairnctl, is_alive, mounts_under, names, program, run, said, write_synced,
};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

fn utf8(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Runs a `dev` command that must exit with this code and print this text. Returns all of its output.
#[track_caller]
fn dev(command: &str, data: &Path, code: i32, part: &str) -> String {
    let (found, text) = said(cairnctl(&["dev", command, "--data"]).arg(data));
    assert!(found == code && text.contains(part), "dev {command} exited with {found}: {text}");
    text
}

#[test]
fn other_file_systems_are_left_alone() {
    let [cluster, other] = [(); 2].map(|()| DevCluster::with_shape(Shape::of(1)));
    let point = cluster.mount(1);
    fs::create_dir(point.join("inside")).expect("mkdir");
    for path in [point.clone(), point.join("inside")] {
        mount("other", &path, "tmpfs", MountFlags::empty(), c"").expect("mount");
        dev("down", cluster.data(), 1, "unmount that one first");
        unmount(&path, UnmountFlags::DETACH).expect("it is still mounted");
    }
    cluster.down();
    other.administer(&["dev", "mount", "--mount", utf8(&point)]);
    let check = |reason: &str| {
        assert!(dev("up", cluster.data(), 1, reason).contains("NOT mounted at"));
        assert_eq!(cluster.json(&["dev", "status"])["mounts"][0]["state"], "down");
        dev("down", cluster.data(), 0, "left alone");
        assert_eq!(mounts_under(&point).len(), 1);
    };
    check("another file system");
    other.kill9("mount2");
    check("umount -l");
    assert!(!dev("down", other.data(), 0, "had already exited").contains("data remains"));
    assert!(mounts_under(&point).is_empty());
}

#[test]
fn down_reports_changes_that_were_not_stored() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mut file = File::create(cluster.mount(1).join("file")).expect("create");
    // The client needs the metadata server for its first write, and the chunk server only to store the data.
    let stopped = cluster.freeze("chunk1");
    file.write_all("not stored".repeat(20_000).as_bytes()).expect("write");
    cluster.kill9("chunk1");
    drop(stopped);
    let recovery = cluster.data().join("recovery");
    assert!(!dev("down", cluster.data(), 1, utf8(&recovery)).contains("data remains"));
    assert!(any_file_contains(&recovery, "not storednot stored"));
    assert!(cluster.everything().iter().all(|name| cluster.pid(name).is_none()));
    dev("down", cluster.data(), 0, utf8(&recovery));
}

#[test]
fn refused_and_removed_mount_points_are_forgotten() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let full = cluster.outside();
    fs::write(full.join("thesis"), "").expect("write");
    for command in ["up", "mount"] {
        cluster.assert_refused(&["dev", command, "--mount", utf8(&full)], "not empty");
        cluster.assert_refused(&["dev", command, "--mount", "/proc/cairn"], "cannot create");
    }
    cluster.up();
    let second = cluster.add_mount();
    assert!(cluster.pid("mount2").is_some());
    fs::write(second.join("file"), "stored").expect("write");
    cluster.administer(&["dev", "unmount", "--mount", utf8(&second)]);
    cluster.assert_refused(&["dev", "unmount", "--mount", utf8(&second)], "not a mount point of this cluster");
    cluster.up();
    assert!(mounts_under(&second).is_empty() && cluster.pid("mount2").is_none());
    assert_eq!(fs::read(cluster.mount(1).join("file")).expect("read"), b"stored");
    cluster.assert_prints(&["dev", "mount", "--mount", utf8(&second)], "mount3 is mounted");
}

#[test]
fn a_refused_data_directory_is_not_changed() {
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("thesis"), "").expect("write");
    dev("up", directory.path(), 1, "is not empty");
    assert_eq!(names(directory.path()), ["thesis"]);
    std::os::unix::fs::symlink("cluster.toml", directory.path().join("cluster.toml")).expect("symlink");
    dev("up", directory.path(), 1, "symbolic links");
}

#[test]
fn a_cluster_that_is_out_of_reach_is_not_taken_for_stopped() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    for (flag, reason) in [("--mount-proc", "it is running, but"), ("--mount", "this PID namespace")] {
        let mut down = Command::new("unshare");
        down.args(["--pid", "--fork", flag]).arg(program("cairnctl")).args(["dev", "down", "--data"]);
        let (code, text) = said(down.arg(cluster.data()));
        assert!(code == 1 && text.contains(reason), "{text}");
    }
    // A PID from another namespace means nothing here.
    let pid = cluster.pid("chunk1").expect("it runs");
    fs::write(cluster.data().join("run/chunk1.pid"), "2\n").expect("write");
    dev("down", cluster.data(), 0, "data remains");
    assert!(!is_alive(pid));
    cluster.assert_refused(&["dev", "mount", "--mount", utf8(&cluster.outside())], "cairnctl dev up --data");
}

/// A copy of the directory has no processes and mounts, whereas a renamed directory keeps them.
#[test]
fn a_running_cluster_follows_a_rename_but_not_a_copy() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let pids: Vec<i32> = cluster.everything().iter().map(|name| cluster.pid(name).expect("it runs")).collect();
    let (copy, renamed) = (cluster.outside(), cluster.data().with_file_name("renamed"));
    run(Command::new("cp").args(["-a", "cluster.toml", "config", "log", "run"]).arg(&copy).current_dir(cluster.data()));
    fs::rename(cluster.data(), &renamed).expect("rename");
    // As after a move to another file system, the logs of the processes are in no cluster.
    fs::remove_file(renamed.join("cluster.toml")).expect("remove");
    dev("down", &copy, 1, "cannot tell whether");
    fs::copy(copy.join("cluster.toml"), renamed.join("cluster.toml")).expect("copy");
    fs::rename(&copy, cluster.data()).expect("rename");
    dev("down", cluster.data(), 0, "left alone");
    fs::remove_dir_all(cluster.data()).expect("remove");
    assert!(pids.iter().all(|pid| is_alive(*pid)) && !mounts_under(&cluster.mount(1)).is_empty());

    dev("up", &renamed, 1, "was moved from");
    assert!(dev("status", &renamed, 1, "was moved from").contains(&format!("pid {}", pids[0])));
    fs::remove_file(renamed.join("run/chunk1.pid")).expect("remove");
    assert!(!dev("down", &renamed, 0, "data remains").contains("left alone"));
    assert!(!pids.into_iter().any(is_alive) && mounts_under(&cluster.mount(1)).is_empty());
}

#[test]
fn up_completes_the_group_after_a_restore() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::of(1) });
    let (file, backup) = (cluster.mount(1).join("file"), cluster.outside().join("backup"));
    write_synced(&file, "content");
    cluster.administer(&["meta", "backup", utf8(&backup)]);
    cluster.down();
    cluster.lose_metadata();
    run(cairnctl(&["meta", "restore", "--config"]).arg(cluster.config("meta1")).arg(backup));
    cluster.up();
    cluster.kill9("meta1");
    assert_eq!(fs::read(&file).expect("read"), b"content");
    write_synced(&file, "the added servers are a majority");

    // Without a restore, a minority cannot continue.
    cluster.down();
    ["meta1", "meta2"].iter().for_each(|name| fs::remove_dir_all(cluster.data().join(name)).expect("remove"));
    dev("up", cluster.data(), 1, "is empty");
}
