//! A pod's `fsGroup`.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::csi_messages::access_mode::SINGLE_NODE_SINGLE_WRITER;
use tonic::Code;

use super::driver::{Driver, code};
use super::kubelet::NodeVolume;

/// Runs a script in a volume as a user with one group, and returns whether it has succeeded.
pub(super) fn succeeds_as(target: &Path, (user, group): (u32, u32), script: &str) -> bool {
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("cd /proc/self/fd/0; {script}")]).stdin(File::open(target).expect("open"));
    command.uid(user).gid(group).output().expect("sh starts").status.success()
}

#[test]
fn only_a_pod_that_starts_and_may_write_changes_the_group() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let volume = NodeVolume::create(&driver, "data");
    let state = || {
        let found = fs::metadata(driver.volumes().join("data")).expect("stat");
        (found.gid(), found.mode() & 0o7777, found.ctime(), found.ctime_nsec())
    };
    let (new, stranger) = (state(), volume.with_options(&[], "2000"));
    stranger.stage().and_then(|()| stranger.publish("reader", true)).expect("a read-only target");
    assert_eq!(state(), new);

    let writer = volume.with_options(&[], "1000").start_pod("writer");
    let shared = state();
    assert_eq!((shared.0, shared.1), (1000, 0o2775));
    stranger.stage().and_then(|()| stranger.publish("later", true)).expect("a read-only target");
    assert_eq!(code(stranger.publish("reader", false)), Code::AlreadyExists);
    let exclusive = stranger.with_mode(SINGLE_NODE_SINGLE_WRITER).with_options(&[], "2000");
    assert_eq!(code(exclusive.publish("second", false)), Code::FailedPrecondition);
    assert_eq!(state(), shared);
    assert!(succeeds_as(&writer, (1000, 1000), "touch file"));
}

#[test]
fn the_umask_applies_in_a_volume_with_a_group() {
    let driver = Driver::start();
    driver.start_node(&[]);
    let target = NodeVolume::create(&driver, "data").with_options(&[], "2000").start_pod("pod");
    for umask in [0o077, 0o022, 0o002] {
        assert!(succeeds_as(&target, (1001, 2000), &format!("umask {umask:o}; mkdir {umask}; echo a >{umask}/file")));
        let modes = [format!("{umask}"), format!("{umask}/file")].map(|path| {
            let found = fs::metadata(target.join(path)).expect("stat");
            (found.gid(), found.mode() & 0o7777)
        });
        assert_eq!(modes, [(2000, 0o2777 & !umask), (2000, 0o666 & !umask)]);
        assert_eq!(succeeds_as(&target, (1002, 2000), &format!("echo b >>{umask}/file")), umask == 0o002);
        assert_eq!(succeeds_as(&target, (3000, 3000), &format!("cat {umask}/file")), umask != 0o077);
    }
}
