//! The roles of a node are stopped, killed and replaced while an application writes to an open file.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use cairn_cluster_tests::harness::{is_alive, signal, size, wait_for, wait_until};
use rustix::process::Signal;

use super::driver::{BOUND, Driver, end_with, wait_for_exit};
use super::kubelet::NodeVolume;
use super::writer::Writer;

/// Starts a pod with a writer. Also returns the path of the writer's file on another mount.
fn start_writer(driver: &Driver, volume: &NodeVolume, is_locked: bool) -> (Writer, PathBuf) {
    let file = File::create(volume.start_pod("pod").join("file")).expect("create");
    if is_locked {
        file.lock().expect("flock");
    }
    (Writer::start(file), driver.volumes().join("data/file"))
}

/// Waits until each of `count` volumes has one mount process, which is a child of `mounts`.
fn wait_for_children(driver: &Driver, mounts: i32, count: usize) {
    let parents = || Vec::from_iter(driver.mount_processes().into_iter().map(|(_, parent)| parent));
    wait_until("the mount processes", BOUND, || parents() == vec![mounts; count]);
    driver.wait_until_ready("mounts");
}

#[test]
fn replacing_either_role_causes_no_error_and_keeps_locks() {
    let driver = Driver::start();
    let [node, mounts] = driver.start_node(&[]);
    let [node_2, node_3, node_4] = [(); 3].map(|()| driver.prepare("node", &[]));
    let [mounts_2, mounts_3, mounts_4] = [(); 3].map(|()| driver.prepare("mounts", &["--linger=0"]));
    let (volume, idle) = (NodeVolume::create(&driver, "data"), NodeVolume::create(&driver, "idle"));
    let idle_target = idle.start_pod("idle");
    let (writer, path) = start_writer(&driver, &volume, true);

    // The node's pod is deleted, and its replacement is killed.
    end_with(node, Signal::TERM);
    writer.wait_for_progress();
    driver.launch(node_2);
    driver.wait_until_ready("node");
    driver.kill_container(node_2);
    writer.wait_for_progress();
    driver.launch(node_3);
    driver.wait_until_ready("node");

    // In a rolling upgrade, the new pod starts before the old one stops.
    wait_for_children(&driver, driver.launch(mounts_2), 2);
    end_with(mounts, Signal::TERM);
    writer.wait_for_progress();

    // A deleted pod ends before its replacement starts.
    end_with(mounts_2, Signal::TERM);
    wait_until("the end of the mount processes", BOUND, || driver.mount_processes().is_empty());
    wait_for("an abnormal volume", BOUND, || volume.fault("pod").filter(|fault| fault.contains("not running")));
    wait_for_children(&driver, driver.launch(mounts_3), 2);
    writer.wait_for_progress();

    // If both pods are deleted, the role `mounts` stays until a new node holds the descriptors.
    signal(node_3, Signal::TERM);
    wait_until("the node to stop", BOUND, || driver.log("node").matches("stopping").count() == 2);
    signal(mounts_3, Signal::TERM);
    wait_for_exit(node_3);
    (0..5).for_each(|_| writer.wait_for_progress());
    assert!(is_alive(mounts_3));
    driver.launch(node_4);
    wait_for_exit(mounts_3);
    wait_for_children(&driver, driver.launch(mounts_4), 2);

    let locked = File::open(&path).expect("open").try_lock();
    assert!(matches!(locked, Err(TryLockError::WouldBlock)), "{locked:?}");
    let errors = writer.finish(&path);
    assert!(errors.is_empty(), "{errors:?}");
    fs::write(idle_target.join("file"), "x").expect("write");
    assert_eq!(volume.fault("pod"), None);
    volume.stop_pod("pod");
    idle.stop_pod("idle");
    assert!(driver.mount_points().is_empty());
}

#[test]
fn locks_survive_a_long_wait_for_the_next_pod() {
    let driver = Driver::start();
    let [_, mounts] = driver.start_node(&["--successor-timeout=120"]);
    let next = driver.prepare("mounts", &[]);
    let (writer, path) = start_writer(&driver, &NodeVolume::create(&driver, "data"), true);
    end_with(mounts, Signal::TERM);
    // After 30 s, the cluster would let another client take the lock.
    std::thread::sleep(Duration::from_secs(size(1, 40, 90) as u64));
    wait_for_children(&driver, driver.launch(next), 1);
    writer.wait_for_progress();
    let locked = File::open(&path).expect("open").try_lock();
    assert!(matches!(locked, Err(TryLockError::WouldBlock)), "{locked:?}");
    let errors = writer.finish(&path);
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn a_killed_mount_process_is_replaced_even_if_that_takes_long() {
    let driver = Driver::start();
    let [_, mounts] = driver.start_node(&[]);
    let [mounts_2, mounts_3] = [(); 2].map(|()| driver.prepare("mounts", &[]));
    let volume = NodeVolume::create(&driver, "data");
    let (writer, path) = start_writer(&driver, &volume, false);
    let kill_mount_process = || {
        let [(pid, _)] = driver.mount_processes()[..] else { panic!("a volume has one process") };
        end_with(pid, Signal::KILL);
    };

    // The kernel kills a process that runs out of memory in the same way.
    kill_mount_process();
    writer.wait_for_progress();

    // The first successors fail, because the key is not private.
    let identities = fs::read_dir(driver.home.join("node/identity")).expect("a directory").flatten();
    let files = identities.flat_map(|identity| fs::read_dir(identity.path()).expect("a directory").flatten());
    let key =
        files.map(|file| file.path()).find(|file| file.extension().is_some_and(|end| end == "key")).expect("a key");
    let set_mode = |mode| fs::set_permissions(&key, fs::Permissions::from_mode(mode)).expect("chmod");
    set_mode(0o644);
    kill_mount_process();
    wait_until("failed successors", BOUND, || driver.log("mounts").matches("has not taken over").count() > 3);
    set_mode(0o600);
    writer.wait_for_progress();

    // The whole container dies, and is restarted after a delay.
    driver.kill_container(mounts);
    std::thread::sleep(Duration::from_secs(2));
    wait_for_children(&driver, driver.launch(mounts_2), 1);
    writer.wait_for_progress();

    // The new pod of an upgrade dies, so the old one takes the volume back.
    wait_for_children(&driver, driver.launch(mounts_3), 1);
    driver.kill_container(mounts_3);
    wait_for_children(&driver, mounts_2, 1);

    // Each crash may fail the call that was in progress, and may lose one unsynced write.
    let errors = writer.finish(&path);
    assert!(errors.len() <= 8 && errors.iter().all(|error| error.raw_os_error() == Some(libc::EIO)), "{errors:?}");
    volume.stop_pod("pod");
}

#[test]
fn without_a_successor_a_stopped_role_stores_the_data_and_exits() {
    let driver = Driver::start();
    let [node, mounts] = driver.start_node(&["--successor-timeout=1"]);
    let volume = NodeVolume::create(&driver, "data");
    let target = volume.start_pod("pod");
    end_with(node, Signal::TERM);
    fs::write(target.join("file"), "last").expect("write");
    end_with(mounts, Signal::TERM);
    assert!(driver.log("mounts").contains("no other process holds the mounts"));
    wait_until("the end of the mount process", BOUND, || driver.mount_processes().is_empty());
    assert_eq!(fs::read_to_string(driver.volumes().join("data/file")).expect("read"), "last");
    assert_eq!(fs::write(target.join("file"), "x").expect_err("no mount").raw_os_error(), Some(libc::ENOTCONN));
}
