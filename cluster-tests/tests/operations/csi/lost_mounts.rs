//! Mounts that are dead or missing never hang, never expose the node's disk, and need no administrator.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{any_file_contains, names, signal, wait_for, wait_until};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use tonic::Code;

use super::driver::{BOUND, Driver, code};
use super::kubelet::NodeVolume;

fn assert_dead(target: &Path) {
    let error = fs::write(target.join("new"), "x").expect_err("the mount is dead");
    assert!(matches!(error.raw_os_error(), Some(libc::ENOTCONN | libc::ECONNABORTED)), "{error}");
}

#[test]
fn a_mount_without_a_successor_fails_its_calls_and_can_be_removed_or_replaced() {
    let driver = Driver::start();
    let [_, mounts] = driver.start_node(&["--successor-timeout=2"]);
    let [volume, other] = ["data", "other"].map(|name| NodeVolume::create(&driver, name));
    let (target, _) = (volume.start_pod("old"), other.start_pod("other"));
    fs::write(driver.volumes().join("data/file"), "data").expect("write");
    driver.kill_container(mounts);
    other.stop_pod("other");

    // The call waits until the node has closed the descriptors.
    assert_dead(&target);
    assert!(volume.fault("old").is_some_and(|fault| fault.contains("restart the pods")));
    assert_eq!(code(volume.publish("new", false)), Code::Unavailable);
    assert!(!volume.target("new").exists());

    // The kubelet still considers the volume staged, and only publishes it.
    driver.launch(driver.prepare("mounts", &[]));
    driver.wait_until_ready("mounts");
    let new = volume.publish("new", false).expect("a new mount");
    assert_eq!(fs::read_to_string(new.join("file")).expect("read"), "data");
    assert_eq!((volume.fault("old").is_some(), volume.fault("new")), (true, None));
    volume.unpublish("old").expect("a dead mount is unpublished");
    assert!(new.join("file").exists());
    volume.stop_pod("new");
    assert!(driver.mount_points().is_empty());
}

#[test]
fn buffered_data_is_saved_if_a_mount_process_dies_during_a_long_outage() {
    let driver = Driver::start();
    driver.start_node(&["--successor-timeout=2"]);
    let target = NodeVolume::create(&driver, "data").start_pod("pod");
    let mut file = fs::File::create(target.join("result")).expect("create");
    file.write_all(b"stored").and_then(|()| file.sync_all()).expect("a first write");
    let _stopped = driver.cluster.freeze("chunk1");
    file.write_all("buffered".repeat(20_000).as_bytes()).expect("a buffered write");
    drop(file);
    driver.mount_processes().into_iter().for_each(|(pid, _)| _ = signal(pid, Signal::KILL));
    let recovery = driver.home.join("node/recovery");
    wait_until("the data in the recovery directory", BOUND, || any_file_contains(&recovery, "bufferedbuffered"));
}

#[test]
fn after_the_loss_of_both_roles_dead_mounts_are_replaced_and_removed() {
    let driver = Driver::start();
    let roles = driver.start_node(&[]);
    let [volume, other] = ["data", "other"].map(|name| NodeVolume::create(&driver, name));
    let (target, _) = (volume.start_pod("pod"), other.start_pod("other"));
    roles.into_iter().for_each(|role| driver.kill_container(role));
    assert_dead(&target);

    // The node starts and cleans up without the cluster and without the role `mounts`.
    let stopped = driver.cluster.freeze("meta1");
    driver.launch(driver.prepare("node", &[]));
    driver.wait_until_ready("node");
    other.stop_pod("other");
    drop(stopped);
    assert_eq!(driver.mount_points(), [volume.staging.clone(), target.clone()]);

    driver.launch(driver.prepare("mounts", &[]));
    driver.wait_until_ready("mounts");
    wait_for("a new mount", BOUND, || volume.publish("pod", false).ok());
    fs::write(target.join("file"), "x").expect("write");
    assert!(driver.volumes().join("data/file").exists() && driver.mount_points().len() == 2);
}

#[test]
fn a_pod_never_writes_to_the_disk_of_the_node() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let volume = NodeVolume::create(&driver, "data");
    let first = volume.start_pod("first");
    let detach = |path: &Path| unmount(path, UnmountFlags::DETACH).expect("umount");

    // Only the staging mount is gone, and the running pod keeps its mount process.
    let processes = driver.mount_processes();
    detach(&volume.staging);
    let second = volume.publish("second", false).expect("published");
    fs::write(second.join("a"), "x").expect("write");
    assert_eq!((names(&first), driver.mount_processes()), (vec!["a".to_owned()], processes));

    // All mounts are gone, as after a reboot.
    [&first, &second, &volume.staging].into_iter().for_each(|path| detach(path));
    let refused = fs::write(first.join("b"), "x").expect_err("the directory is immutable");
    assert_eq!(refused.kind(), ErrorKind::PermissionDenied);
    assert_eq!(code(volume.statistics("first")), Code::NotFound);
    fs::write(volume.publish("first", false).expect("published").join("b"), "x").expect("write");
    assert_eq!(names(&driver.volumes().join("data")), ["a", "b"]);

    volume.unpublish("second").expect("unpublished");
    volume.stop_pod("first");
    assert!(names(&volume.staging).is_empty() && names(&driver.home.join("pods")).is_empty());
}

#[test]
fn the_remedy_of_the_manual_frees_the_directories_of_a_node_that_is_reset() {
    let driver = Driver::start();
    let roles = driver.start_node(&[]);
    NodeVolume::create(&driver, "data").start_pod("pod");
    roles.into_iter().for_each(|role| driver.kill_container(role));
    driver.mount_points().iter().for_each(|path| unmount(path, UnmountFlags::DETACH).expect("umount"));
    let pods = driver.home.join("pods");
    fs::remove_dir_all(&pods).expect_err("a pod that starts before the driver must not write to the node's disk");
    Command::new("chattr").args(["-R", "-f", "-i"]).arg(&pods).status().expect("chattr");
    fs::remove_dir_all(&pods).expect("no directory is immutable");
}
