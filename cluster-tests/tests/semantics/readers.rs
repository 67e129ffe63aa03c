//! Runs `programs/readers`, which reads through every interface of Linux while the file changes.

use std::path::PathBuf;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, repository, said, size};
use rand::RngExt;

/// The interfaces that ask for the attributes first, unless their descriptor bypasses the page cache.
const ASKING_CALLS: &str = "--calls=read,pread,lseek,fstat,stat";

fn pass_on(views: &[PathBuf], options: &[&str]) {
    let seed = Seed::new("readers").rng(0).random::<u32>();
    let mut tester = Command::new(repository("cluster-tests/programs/readers/run"));
    tester.args([format!("--seconds={}", size(0, 60, 1200)), format!("--seed={seed}")]);
    let (status, text) = said(tester.args(options).args(views));
    assert_eq!(status, 0, "{text}");
}

#[test]
fn the_oracle_is_fair_on_a_local_disk() {
    let folder = tempfile::tempdir().expect("temporary folder");
    pass_on(&[folder.path().to_owned()], &[]);
}

#[test]
fn every_interface_is_right_beside_changes_on_the_same_mount() {
    let cluster = DevCluster::shared();
    pass_on(&[cluster.mount(1)], &["--only=local-*"]);
}

#[test]
fn reads_and_sizes_are_right_beside_another_clients_changes() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    pass_on(&[cluster.mount(1), cluster.add_mount()], &["--only=remote-*,copytruncate", ASKING_CALLS]);
}
