//! Runs `programs/mixed-access`, in which many processes use the same files in different ways.

use std::path::PathBuf;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, repository, said, size};
use rand::Rng;

fn run_on(mounts: &[PathBuf], seconds: usize, options: &[&str]) {
    let seed = Seed::new("mixed_access").rng(0).random::<u32>();
    let mut tester = Command::new(repository("cluster-tests/programs/mixed-access"));
    tester.args([format!("--seconds={seconds}"), format!("--seed={seed}")]);
    let (status, text) = said(tester.args(options).args(mounts));
    assert_eq!(status, 0, "{text}");
}

fn run_on_two_mounts(seconds: usize, options: &[&str]) -> DevCluster {
    let cluster = DevCluster::with_shape(Shape::of(1));
    run_on(&[cluster.mount(1), cluster.add_mount()], seconds, options);
    cluster
}

#[test]
fn no_byte_is_invented_or_lost_on_one_mount() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    // At full size, the pause is longer than every time limit of the client.
    run_on(&[cluster.mount(1)], size(4, 30, 1200), &[&format!("--pause={}", size(4, 65, 65))]);
}

#[test]
fn no_byte_is_invented_or_lost_on_two_mounts() {
    run_on_two_mounts(size(6, 60, 1200), &[]);
}

/// Linux holds writebacks back during a truncation or an `fallocate`. If that call waits for a client which waits for
/// these pages, only the time limit ends the wait.
#[test]
fn healthy_kernels_drop_their_pages_in_time() {
    run_on_two_mounts(20, &["--no-ranges"]).assert_no_kernel_timeouts();
}
