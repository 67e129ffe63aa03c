//! A volume is not unmounted while its process has changes that it cannot store.

use std::fs;
use std::io::Write;
use std::process::Command;

use cairn_cluster_tests::harness::{Stopped, said, wait_for, wait_until};
use tonic::Code;

use super::driver::{BOUND, Driver, code};
use super::kubelet::NodeVolume;

/// Runs a pod whose last 99,999 bytes cannot be stored until the returned chunk server continues.
fn run_pod_in_outage(driver: &Driver, volume: &NodeVolume) -> Stopped {
    let mut file = fs::File::create(volume.start_pod("pod").join("result")).expect("create");
    file.write_all(b"x").and_then(|()| file.sync_all()).expect("a first write");
    let stopped = driver.cluster.freeze("chunk1");
    file.write_all(&[b'x'; 99_999]).expect("a buffered write");
    drop(file);
    volume.unpublish("pod").expect("the pod's mount is removed");
    stopped
}

/// Repeats the call as the kubelet does, and returns its first other outcome than `UNAVAILABLE`.
fn final_code(volume: &NodeVolume) -> Code {
    wait_for("the end of the unstaging", BOUND, || {
        Some(code(volume.unstage())).filter(|code| *code != Code::Unavailable)
    })
}

fn assert_loss_is_reported_and_saved(driver: &Driver, volume: &NodeVolume) {
    assert_eq!([final_code(volume), code(volume.unstage())], [Code::DataLoss, Code::Ok]);
    assert!(driver.mount_points().is_empty());
    let mut saved = Command::new("find");
    saved.arg(driver.home.join("node/recovery")).args(["-name", "*.data", "-exec", "cat", "{}", "+"]);
    wait_until("the data in the recovery directory", BOUND, || said(&mut saved).1.contains(&"x".repeat(99_999)));
}

#[test]
fn a_volume_stays_staged_until_its_changes_are_stored() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let [volume, idle] = ["job", "idle"].map(|name| NodeVolume::create(&driver, name));
    idle.start_pod("idle");
    let stopped = run_pod_in_outage(&driver, &volume);
    assert_eq!(code(volume.unstage()), Code::Unavailable);
    assert!(driver.mount_points().contains(&volume.staging));

    // A volume without buffered changes does not need the cluster.
    let leader = driver.cluster.freeze("meta1");
    idle.stop_pod("idle");
    drop((leader, stopped));
    driver.cluster.wait_healthy();
    volume.unstage().expect("the changes are stored");
    assert!(driver.mount_points().is_empty());
    assert!(fs::read(driver.volumes().join("job/result")).expect("read") == [b'x'; 100_000]);
}

#[test]
fn the_changes_of_a_dead_client_keep_a_volume_staged_for_its_successor() {
    let driver = Driver::start();
    let [_, mounts] = driver.start_node(&["--successor-timeout=600"]);
    let [volume, idle] = ["job", "idle"].map(|name| NodeVolume::create(&driver, name));
    idle.start_pod("idle");
    let stopped = run_pod_in_outage(&driver, &volume);
    driver.kill_container(mounts);
    idle.stop_pod("idle");
    assert_eq!(code(volume.unstage()), Code::Unavailable);
    assert_eq!(driver.mount_points(), std::slice::from_ref(&volume.staging));

    drop(stopped);
    driver.launch(driver.prepare("mounts", &[]));
    assert_eq!(final_code(&volume), Code::Ok);
    assert!(fs::read(driver.volumes().join("job/result")).expect("read") == [b'x'; 100_000]);
}

#[test]
fn changes_that_get_no_successor_are_saved_and_reported_by_the_node() {
    let driver = Driver::start();
    let [_, mounts] = driver.start_node(&["--successor-timeout=4"]);
    let volume = NodeVolume::create(&driver, "job");
    let _stopped = run_pod_in_outage(&driver, &volume);
    driver.kill_container(mounts);
    assert_loss_is_reported_and_saved(&driver, &volume);
}

#[test]
fn changes_that_the_cluster_refuses_are_reported() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let volume = NodeVolume::create(&driver, "job");
    let stopped = run_pod_in_outage(&driver, &volume);
    let status = driver.cluster.json(&["status"]);
    let mut sessions = status["sessions"].as_array().expect("a list").iter();
    let session = sessions.find(|session| session["client"].to_string().contains("staged job")).expect("a session");
    driver.cluster.administer(&["session", "evict", "--session", &session["session"].to_string()]);
    drop(stopped);
    assert_loss_is_reported_and_saved(&driver, &volume);
}
