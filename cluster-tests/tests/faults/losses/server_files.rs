//! Servers start after some of their files were deleted.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, program, random_bytes, wait_until, write_synced};

const FILE_BYTES: usize = 300_000;
const BOUND: Duration = Duration::from_secs(30);

fn files_in(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().map(|entry| entry.expect("an entry").path())
}

#[test]
fn a_chunk_server_gets_back_the_blocks_that_it_does_not_know_it_had() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let contents = random_bytes(&mut Seed::new("server_files").rng(0), FILE_BYTES);
    write_synced(cluster.mount(1).join("file"), &contents);
    let disk = cluster.settings("chunk1").disks().expect("it has a disk").remove(0);
    let has_block = || {
        let mut segments = files_in(&disk.join("segments"));
        segments.any(|path| path.metadata().is_ok_and(|segment| segment.len() >= FILE_BYTES as u64))
    };
    // The first repair may be due to the new leader's first inventory.
    for _ in 0..2 {
        wait_until("the block to be stored", BOUND, has_block);
        cluster.wait_healthy();
        let start = cluster.prepare_start("chunk1");
        cluster.kill9("chunk1");
        ["segments", "index"].iter().for_each(|part| fs::remove_dir_all(disk.join(part)).expect("delete"));
        start.go();
    }
    wait_until("the block to be repaired", BOUND, has_block);
}

#[test]
fn the_only_metadata_server_starts_without_its_log_only_after_a_recovery() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let file = cluster.mount(1).join("file");
    write_synced(&file, b"synced");
    cluster.down();
    let is_log = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
    files_in(&cluster.data().join("meta1/log")).filter(is_log).for_each(|log| fs::remove_file(log).expect("delete"));
    let run = |arguments: &[&str]| {
        let mut command = Command::new("timeout");
        command.arg(BOUND.as_secs().to_string()).arg(program("cairn-meta")).args(arguments);
        command.arg("--config").arg(cluster.config("meta1")).output().expect("it starts")
    };
    for _ in 0..2 {
        let refused = run(&[]);
        let reason = String::from_utf8_lossy(&refused.stderr);
        assert!(reason.contains("log/*.log is missing") && reason.contains("cairn-meta recover"), "{refused:?}");
    }
    let recovered = run(&["recover", "--alone"]);
    assert!(recovered.status.success(), "{recovered:?}");
    cluster.up();
    assert_eq!(fs::read(&file).expect("read"), b"synced");
}
