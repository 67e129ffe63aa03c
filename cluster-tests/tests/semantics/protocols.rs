//! Runs `programs/protocols`, in which processes cooperate through files as real programs do.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, repository, said, size};
use rand::Rng;

const TESTER: &str = "cluster-tests/programs/protocols/run";
const AS_USER: &str = "--user=1001";

/// Each protocol gets one round, however long that takes.
fn pass_on(views: &[PathBuf], seconds: usize, options: &[&str]) {
    let seed = Seed::new("protocols").rng(0).random::<u32>();
    let mut tester = Command::new(repository(TESTER));
    tester.args([format!("--seconds={seconds}"), format!("--seed={seed}")]);
    let (status, text) = said(tester.args(options).args(views));
    assert_eq!(status, 0, "{text}");
}

fn pass_on_mounts(count: usize, options: &[&str]) {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mut mounts = vec![cluster.mount(1)];
    mounts.extend((1..count).map(|_| cluster.add_mount()));
    let above = mounts[0].parent().expect("the cluster's directory");
    fs::set_permissions(above, Permissions::from_mode(0o755)).expect("chmod");
    pass_on(&mounts, size(0, 90, 1200), options);
}

#[test]
fn the_invariants_are_fair_on_a_local_disk() {
    let folder = tempfile::tempdir().expect("temporary folder");
    pass_on(&[folder.path().to_owned()], size(0, 30, 600), &[]);
}

#[test]
fn an_unexpected_errno_fails_its_protocol() {
    let folder = tempfile::tempdir().expect("temporary folder");
    let mut tester = Command::new("prlimit");
    tester.arg("--fsize=0").arg(repository(TESTER)).arg("--only=log-create,claim-symlink");
    let (status, text) = said(tester.arg(folder.path()));
    assert!(status == 1 && text.contains("EFBIG") && text.ends_with("FAILED: log-create\n"), "{text}");
}

#[test]
fn programs_cooperate_on_one_mount() {
    pass_on_mounts(1, &[]);
}

#[test]
fn programs_cooperate_on_two_mounts() {
    pass_on_mounts(2, &[]);
}

#[test]
fn programs_cooperate_on_four_mounts() {
    pass_on_mounts(4, &[]);
}

#[test]
fn programs_of_an_ordinary_user_cooperate() {
    pass_on_mounts(2, &[AS_USER]);
}
