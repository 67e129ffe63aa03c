//! What an administrator finds after a client has lost acknowledged changes.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, fchown};
use std::path::PathBuf;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, Shape, SharedMapping, Stopped, open, wait_for, wait_until, write_synced,
};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Uid;
use rustix::thread::set_thread_res_uid;
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(60);
const PHRASE: &str = "written data could not be committed and is lost";

/// Returns a file with buffered data of user 1234, which cannot be stored while the chunk server is stopped.
fn buffered(cluster: &DevCluster) -> (File, u64, Stopped) {
    fs::create_dir(cluster.mount(1).join("dir")).expect("mkdir");
    let file = File::create(cluster.mount(1).join("dir/result")).expect("create");
    fchown(&file, Some(4321), None).expect("chown");
    file.write_all_at(b"stored", 0).and_then(|()| file.sync_all()).expect("a first write");
    let inode = file.metadata().expect("stat").ino();
    let stopped = cluster.freeze("chunk1");
    let write = || {
        let writer = Uid::from_raw(1234);
        set_thread_res_uid(writer, writer, writer).expect("setresuid");
        file.write_all_at(&[7; 100_000], 4096).expect("a buffered write");
    };
    std::thread::scope(|scope| drop(scope.spawn(write)));
    (file, inode, stopped)
}

/// Waits for the loss, checks the saved data, and returns its directory.
fn saved(cluster: &DevCluster, inode: u64) -> PathBuf {
    wait_until("the loss in the log", BOUND, || cluster.log("mount1").contains(PHRASE));
    let mut reports = fs::read_dir(cluster.data().join("recovery/1234")).expect("the writer's directory");
    let directory = reports.next().expect("a report").expect("an entry").path();
    assert!(fs::read(directory.join(format!("{inode}.data"))).expect("the data")[4096..] == [7; 100_000]);
    directory
}

#[test]
fn the_data_of_an_evicted_client_is_saved() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let session = cluster.json(&["status"])["sessions"][0]["session"].to_string();
    let (file, inode, stopped) = buffered(&cluster);
    cluster.administer(&["session", "evict", "--session", &session]);
    drop(stopped);
    saved(&cluster, inode);
    assert!(file.sync_all().is_err(), "the application learns of the loss");
    drop(file);
    unmount(cluster.mount(1), UnmountFlags::DETACH).expect("umount");
    let has_failed = || cluster.log("mount1").contains("no fsync of a directory has reported").then_some(());
    wait_for("the client to end with an error", BOUND, has_failed);
}

#[test]
fn data_that_conflicts_with_another_client_is_saved_and_named_everywhere() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let other = cluster.add_mount();
    assert_eq!(cluster.json(&["status"])["losses"], Value::Array(Vec::new()));
    let (file, inode, stopped) = buffered(&cluster);
    let frozen = cluster.freeze("mount1");
    drop(stopped);
    let winner = File::options().write(true).open(other.join("dir/result")).expect("open");
    winner.write_all_at(b"theirs", 0).and_then(|()| winner.sync_all()).expect("a conflicting write");
    drop(frozen);

    let (directory, loss) = (saved(&cluster, inode), cluster.json(&["status"])["losses"][0].clone());
    assert_eq!((&loss["paths"][0]["path"], &loss["lost_bytes"]), (&"/dir/result".into(), &100_000.into()), "{loss}");
    let recovery = loss["recovery"].as_str().expect("a location");
    assert_eq!(fs::canonicalize(recovery).ok(), fs::canonicalize(&directory).ok());
    let manifest = || fs::read_to_string(directory.join("manifest.txt")).expect("a manifest");
    wait_until("the path in the manifest", BOUND, || manifest().contains("path: /dir/result\n"));
    assert!(cluster.administer(&["status"]).contains("data        /dir/result\n"));
    for (program, metric) in [("mount1", "cairn_mount_losses_total"), ("meta1", "cairn_loss_reports_total")] {
        assert!(cluster.log(program).contains("/dir/result"), "{program}");
        let metrics = cluster.metrics(program);
        assert!(metrics.lines().any(|line| line.starts_with(metric) && line.ends_with(" 1")), "{metrics}");
    }
    assert!(file.sync_all().is_err(), "the application learns of the loss");
    assert_eq!(fs::read(other.join("dir/result")).expect("read"), b"theirs");
}

#[test]
fn a_mapping_that_two_clients_change_in_turn_is_named_in_the_log_and_the_status() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let paths = [cluster.mount(1), cluster.add_mount()].map(|mount| mount.join("db-shm"));
    write_synced(&paths[0], [0; 4096]);
    let mut mappings = paths.map(|path| SharedMapping::of(&open(&path), 4096).expect("mmap"));
    let mut store = |mount: usize, round: u8| {
        mappings[mount].bytes_mut()[mount] = round;
        mappings[mount].sync().expect("msync");
    };
    (1..=10).for_each(|round| store(0, round));
    assert_eq!(cluster.json(&["status"])["shared_mappings"], Value::Array(Vec::new()));
    (11..=20).for_each(|round| [0, 1].into_iter().for_each(|mount| store(mount, round)));
    let warns = |line: &str| line.contains("not shared memory") && line.contains("path=/db-shm");
    wait_until("the warning", BOUND, || cluster.log("mount1").lines().any(warns));
    assert_eq!(cluster.json(&["status"])["shared_mappings"][0]["path"], "/db-shm");
    let status = cluster.administer(&["status"]);
    assert!(status.contains("wrote /db-shm through a shared mapping"), "{status}");
}
