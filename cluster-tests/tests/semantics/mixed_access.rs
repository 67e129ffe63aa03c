//! Runs `programs/mixed-access`, in which many processes use the same files in different ways.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, repository, said, size};
use rand::RngExt;
use rustix::process::setpriority_process;
use rustix::thread::gettid;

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

#[test]
fn the_ways_around_the_exceptions_are_safe() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mut provoker = Command::new(repository("cluster-tests/programs/exceptions"));
    let (status, text) = said(provoker.arg("--seconds=2").args([cluster.mount(1), cluster.add_mount()]));
    assert_eq!(status, 0, "{text}");
    eprintln!("{text}");
}

/// The slow followers stay in the kernel for whole appends, while they apply the size that they have learned.
#[test]
fn many_followers_of_a_log_read_no_zeros() {
    const RECORD: [u8; 100] = [b'x'; 100];
    const RECORDS: usize = 3000;
    let cluster = DevCluster::shared();
    let path = cluster.mount(1).join("log");
    fs::write(&path, "").expect("create");
    let followers = Vec::from_iter((0..16).map(|_| File::open(&path).expect("open")));
    let (zeros, has_ended) = (AtomicUsize::new(0), AtomicBool::new(false));
    let follow = |number: usize, mut file: File| {
        setpriority_process(Some(gettid()), if number.is_multiple_of(2) { 0 } else { 15 }).expect("nice");
        let (mut bytes, mut total) = (vec![0; 1 << 16], 0);
        loop {
            let is_last = has_ended.load(Ordering::SeqCst);
            let length = file.read(&mut bytes).expect("read");
            zeros.fetch_add(usize::from(bytes[..length].contains(&0)), Ordering::Relaxed);
            total += length;
            if is_last && length == 0 {
                return assert_eq!(total, RECORDS * RECORD.len());
            }
        }
    };
    thread::scope(|scope| {
        for (number, file) in followers.into_iter().enumerate() {
            scope.spawn(move || follow(number, file));
        }
        let log = File::options().append(true).open(&path);
        let appended = log.and_then(|mut log| (0..RECORDS).try_for_each(|_| log.write_all(&RECORD)));
        has_ended.store(true, Ordering::SeqCst);
        appended.expect("append");
    });
    assert_eq!(zeros.into_inner(), 0, "reads have returned zeros");
}
