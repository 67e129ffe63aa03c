//! A new `mounts` pod starts beside the old one, which Kubernetes deletes if it is not ready, or if the new one is.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use cairn_cluster_tests::harness::{program, run, wait_until};
use rustix::process::Signal;

use super::driver::{BOUND, Driver, end_with, todays_programs};
use super::kubelet::NodeVolume;
use super::writer::Writer;

/// Returns the directory of a release whose `cairn-mount` is a shell script.
fn bad_release(driver: &Driver, script: &str) -> PathBuf {
    let release = driver.home.join("release");
    fs::create_dir(&release).expect("mkdir");
    run(Command::new("cp").args(["cairn-csi", "cairnctl"].map(program)).arg(&release));
    fs::write(release.join("cairn-mount"), format!("#!/bin/sh\n{script}\n")).expect("write");
    fs::set_permissions(release.join("cairn-mount"), Permissions::from_mode(0o755)).expect("chmod");
    release
}

fn wait_for_log(driver: &Driver, text: &str, count: usize) {
    wait_until(text, BOUND, || driver.log("mounts").matches(text).count() >= count);
}

fn wait_for_parents(driver: &Driver, mut expected: Vec<i32>) {
    expected.sort_unstable();
    wait_until("the mount processes", BOUND, || {
        let mut parents = Vec::from_iter(driver.mount_processes().into_iter().map(|(_, parent)| parent));
        parents.sort_unstable();
        parents == expected
    });
}

/// Tries a bad release, rolls it back, and then upgrades to a good one.
#[test]
fn a_bad_release_stalls_the_rollout_and_ends_no_mount() {
    let driver = Driver::start();
    let [node, old] = ["node", "mounts"].map(|role| driver.launch(driver.prepare(role, &[])));
    ["node", "mounts"].into_iter().for_each(|role| driver.wait_until_ready(role));
    let [volume, later] = ["data", "later"].map(|name| NodeVolume::create(&driver, name).with_options(&[], "2000"));
    let writer = Writer::start(File::create(volume.start_pod("pod").join("file")).expect("create"));
    let first = driver.mount_processes();

    let bad = driver.launch_container(&bad_release(&driver, "exit 1"), &[]);
    wait_for_log(&driver, "has not taken over", 3);
    assert_eq!([old, bad].map(|pid| driver.passes_probe(pid)), [true, false]);

    // The old pod still mounts volumes and replaces dead clients.
    let target = later.start_pod("later");
    let is_second = |process: &(i32, i32)| process.1 == old && !first.contains(process);
    end_with(driver.mount_processes().into_iter().find(is_second).expect("a second process").0, Signal::KILL);
    fs::write(target.join("file"), "x").expect("write");
    later.stop_pod("later");
    assert_eq!([old, bad].map(|pid| driver.passes_probe(pid)), [true, false]);
    end_with(bad, Signal::TERM);
    assert!(driver.passes_probe(old));
    assert_eq!(driver.mount_processes(), first);

    let new = driver.launch_container(&todays_programs(), &[]);
    wait_until("the new pod", BOUND, || driver.passes_probe(new));
    assert!(!driver.passes_probe(old));
    end_with(old, Signal::TERM);
    wait_for_parents(&driver, vec![new]);
    end_with(node, Signal::TERM);
    driver.launch(driver.prepare("node", &[]));
    driver.wait_until_ready("node");

    let errors = writer.finish(&driver.volumes().join("data/file"));
    assert!(errors.is_empty(), "{errors:?}");
    assert!(volume.publish("second", false).expect("a second pod").join("file").exists());
    volume.unpublish("second").expect("unpublished");
    volume.stop_pod("pod");
    assert!(driver.mount_points().is_empty() && !volume.target("pod").exists());
}

#[test]
fn a_stopping_pod_waits_for_the_successor_that_it_has_started() {
    let driver = Driver::start();
    driver.start_node(&[]);
    NodeVolume::create(&driver, "data").start_pod("pod");
    let first = driver.mount_processes();
    let bad = driver.launch_container(&bad_release(&driver, "echo a slow start >&2; sleep 2; exit 1"), &[]);
    wait_for_log(&driver, "a slow start", 1);
    end_with(bad, Signal::TERM);
    assert_eq!(driver.mount_processes(), first);
}

#[test]
fn unstaging_lets_an_unnoticed_successor_end_and_leaves_no_process() {
    let driver = Driver::start();
    let script = format!(
        r#"case "$*" in
        *--take-over*)
            echo the successor runs >&2
            while grep -qF "$HOME_OF_DRIVER/staged" /proc/self/mounts; do sleep 0.1; done
            sleep 1; echo the successor ends in order >&2; exit;;
        *--save-changes*) sleep 1;;
        esac; exec '{}' "$@""#,
        program("cairn-mount").display()
    );
    driver.launch(driver.prepare("node", &[]));
    driver.launch(driver.prepare_with(&[], &bad_release(&driver, &script), "mounts", &[]));
    ["node", "mounts"].into_iter().for_each(|role| driver.wait_until_ready(role));
    let volume = NodeVolume::create(&driver, "data");
    volume.start_pod("pod");
    end_with(driver.mount_processes()[0].0, Signal::KILL);
    wait_for_log(&driver, "the successor runs", 1);
    volume.stop_pod("pod");
    let left = driver.mount_processes();
    assert!(left.is_empty(), "{left:?}");
    assert!(driver.log("mounts").contains("the successor ends in order"));
}

#[test]
fn a_release_that_cannot_run_its_client_is_not_ready_on_a_node_without_volumes() {
    let driver = Driver::without_roles();
    let [_, old] = driver.start_node(&[]);
    let bad = driver.launch_container(&bad_release(&driver, "exit 1"), &[]);
    wait_for_log(&driver, "cannot mount volumes", 1);
    assert_eq!([old, bad].map(|pid| driver.passes_probe(pid)), [true, false]);
}

#[test]
fn a_release_that_takes_only_some_volumes_over_gives_them_back() {
    let driver = Driver::start();
    let [_, old] = driver.start_node(&[]);
    let names = ["taken", "refused"];
    let targets = names.map(|name| NodeVolume::create(&driver, name).start_pod(name));
    let writers = targets.map(|target| Writer::start(File::create(target.join("file")).expect("create")));
    let script = format!("case \"$*\" in *refused) exit 1;; esac; exec '{}' \"$@\"", program("cairn-mount").display());
    let bad = driver.launch_container(&bad_release(&driver, &script), &["--linger=0"]);
    wait_for_log(&driver, "has taken over", 1);
    wait_for_parents(&driver, vec![old, bad]);
    assert_eq!([old, bad].map(|pid| driver.passes_probe(pid)), [true, false]);

    end_with(bad, Signal::TERM);
    for (writer, name) in writers.into_iter().zip(names) {
        let errors = writer.finish(&driver.volumes().join(name).join("file"));
        assert!(errors.is_empty(), "{errors:?}");
    }
    wait_for_parents(&driver, vec![old, old]);
}
