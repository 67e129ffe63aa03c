//! Runs `programs/protocols`, in which processes cooperate through files as real programs do.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, repository, said, size};
use rand::RngExt;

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
    let metrics = (1..=count).map(|number| format!("--metrics={}", cluster.metrics_address(&format!("mount{number}"))));
    let metrics = Vec::from_iter(metrics);
    let options = Vec::from_iter(metrics.iter().map(String::as_str).chain(options.iter().copied()));
    pass_on(&mounts, size(0, 90, 1200), &options);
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
fn a_wait_for_a_ttl_fails_its_protocol_and_so_does_a_slow_lookup_on_an_idle_machine() {
    let folder = tempfile::tempdir().expect("temporary folder");
    let (waits, timeouts) = ("cairn_mount_name_waits_total", r#"cairn_mount_kernel_timeouts_total{wait="lookup"}"#);
    for (metric, options, expected) in [(waits, &[][..], 1), (timeouts, &[][..], 0), (timeouts, &["--idle"][..], 1)] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
        let mut tester = Command::new(repository(TESTER));
        tester.arg(format!("--metrics={}", listener.local_addr().expect("address"))).arg("--only=claim-symlink");
        // The tester reads the metrics before and after its only round.
        let server = std::thread::spawn(move || {
            for value in [5, 6] {
                let (mut stream, _) = listener.accept().expect("accept");
                BufReader::new(&stream).lines().find(|line| line.as_ref().expect("request").is_empty());
                write!(stream, "HTTP/1.0 200 OK\r\n\r\n{metric} {value}\n").expect("response");
            }
        });
        let (status, text) = said(tester.args(options).arg(folder.path()));
        assert!(status == expected && text.contains(metric), "{text}");
        server.join().expect("server");
    }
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
