//! Runs `programs/readers`, which reads through every interface of Linux while the file changes.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Seed, Shape, errno, open, repository, said, size, write_synced,
};
use rand::RngExt;
use rustix::mount::{UnmountFlags, unmount};

/// The interfaces for which Linux always asks the client. The others can miss another client's change.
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

#[test]
fn a_client_needs_no_view_of_its_callers_for_that() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let blind = OwnMount::in_pid_namespace(&cluster, "blind");
    pass_on(&[blind.point().to_owned(), cluster.mount(1)], &[ASKING_CALLS]);
}

#[test]
fn a_client_needs_no_way_to_wait_for_a_files_lock_for_that() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    pass_on(&[cluster.add_mount_as_linux("7.0"), cluster.mount(1)], &[ASKING_CALLS]);
}

/// The client cannot reach a detached mount, so it can raise the kernel's size but not lower it.
#[test]
fn a_detached_mount_follows_appends_and_returns_no_zeros_after_a_truncation() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    write_synced(cluster.mount(1).join("log"), b"first");
    let detached = OwnMount::with_flags(&cluster, "detached", &[]);
    let (writer, reader) = (open(&cluster.mount(1).join("log")), File::open(detached.point().join("log")));
    let (reader, mut bytes) = (reader.expect("open"), [0; 100]);
    let mut read = || reader.read_at(&mut bytes, 0).map(|length| bytes[..length].to_vec());
    unmount(detached.point(), UnmountFlags::DETACH).expect("umount -l");
    assert_eq!(read().expect("read"), b"first");
    writer.write_all_at(b" second", 5).expect("write");
    assert_eq!(read().expect("read"), b"first second");
    writer.set_len(2).expect("truncate");
    match read() {
        Ok(bytes) => assert_eq!(bytes, b"fi"),
        failed => assert_eq!(errno(failed), Some(libc::EIO)),
    }
}
