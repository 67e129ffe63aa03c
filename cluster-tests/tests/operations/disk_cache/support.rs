//! A cluster with files to cache, and the commands of the cache.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Seed, Shape, cairnctl, drop_cached_pages, random_bytes, run, said, sync,
};
use serde_json::Value;

/// The timeout of every wait, which only detects a hang.
pub(super) const BOUND: Duration = Duration::from_secs(60);
pub(super) const MIB: usize = 1 << 20;
/// The size of the blocks that [`store`] produces. It is the most that the kernel sends in one request.
pub(super) const BLOCK: usize = MIB;
/// The mount options that a cache needs in a test. Only data from the network is cached, and the machine's disk may be
/// almost full.
pub(super) const OPTIONS: &str = "local_files=false,read_memory_mib=8,cache_size=64M,cache_free=0%";

/// Starts the smallest cluster. Its files keep their blocks.
pub(super) fn cluster() -> DevCluster {
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.switch_defragmentation_off();
    cluster
}

/// Returns the cache directory that [`mount`] uses.
pub(super) fn directory(cluster: &DevCluster) -> PathBuf {
    cluster.outside().join("cache")
}

/// Mounts the cluster with a cache of this size. The client has too little memory to hide the cache.
pub(super) fn mount(cluster: &DevCluster, name: &str, size: &str, more: &[&str]) -> OwnMount {
    let (place, size) = (format!("--cache-dir={}", directory(cluster).display()), format!("--cache-size={size}"));
    let flags = [&place, &size, "--cache-free=0%", "--local-files=false", "--read-memory-mib=8"];
    OwnMount::with_flags(cluster, name, &[&flags, more].concat())
}

/// Stores a file of random bytes with [`store_bytes`], and returns the bytes.
pub(super) fn store(cluster: &DevCluster, name: &str, length: usize) -> Vec<u8> {
    let usage = name.bytes().fold(length as u64, |sum, byte| sum.wrapping_mul(131).wrapping_add(byte.into()));
    let bytes = random_bytes(&mut Seed::new("disk cache").rng(usage), length);
    store_bytes(cluster, name, &bytes);
    bytes
}

/// Writes a file through the cluster's own mount, which has no cache. Each [`BLOCK`] of the file becomes one block, and
/// so does a rest of more than 16 KiB. A background flush cannot cut a block, because each one is a single request that
/// is synced before the next one.
pub(super) fn store_bytes(cluster: &DevCluster, name: &str, bytes: &[u8]) {
    const PAGE: usize = 4096;
    let path = cluster.mount(1).join(name);
    fs::create_dir_all(path.parent().expect("a directory")).expect("mkdir");
    let (mut file, mut memory) = (File::create(path).expect("create"), vec![0_u8; BLOCK + PAGE]);
    // The kernel splits a direct write if its buffer touches more pages than a request has.
    let aligned = memory.as_ptr().align_offset(PAGE);
    for block in bytes.chunks(BLOCK) {
        let buffer = &mut memory[aligned..][..block.len()];
        buffer.copy_from_slice(block);
        file.write_all(buffer).and_then(|()| file.sync_all()).expect("write");
    }
    drop(file);
    sync(cluster.mount(1));
}

/// Reads a file past the kernel's pages, and compares it.
#[track_caller]
pub(super) fn assert_reads(path: impl AsRef<Path>, expected: &[u8]) {
    drop_cached_pages(path.as_ref());
    assert!(fs::read(&path).expect("read") == expected, "{} has wrong bytes", path.as_ref().display());
}

/// Runs reads that only the cache can serve, because the chunk server is suspended. Counting the server's bytes would
/// not do: a read also asks the network if a busy machine delays the cache.
pub(super) fn without_chunk_server(cluster: &DevCluster, reads: impl FnOnce()) {
    let _stopped = cluster.freeze("chunk1");
    reads();
}

/// Returns the bytes that the chunk server has sent during an action. They may include bytes that the cache has too.
pub(super) fn served_during(cluster: &DevCluster, action: impl FnOnce()) -> usize {
    let served = || cluster.counter("chunk1", "cairn_chunk_read_bytes_total", "") as usize;
    let before = served();
    action();
    served() - before
}

pub(crate) fn command(verb: &str, path: impl AsRef<Path>) -> Command {
    let mut command = cairnctl(&["cache", verb]);
    command.arg(path.as_ref());
    command
}

/// Runs `warm` or `status`, which must succeed, and returns the result for the path.
#[track_caller]
pub(crate) fn json(verb: &str, path: impl AsRef<Path>) -> Value {
    serde_json::from_str::<Value>(&run(command(verb, path).arg("--json"))).expect("JSON")[0].take()
}

/// Returns the state of a mount's cache, even if its disk fails.
pub(super) fn state(point: &Path) -> Value {
    let mut buffer = vec![0; 4096];
    let length = rustix::fs::getxattr(point, "user.cairn.cache.state", &mut buffer[..]).expect("getxattr");
    serde_json::from_slice(&buffer[..length]).expect("JSON")
}

/// Checks that a command fails with status 1 for this reason.
#[track_caller]
pub(crate) fn assert_fails(command: &mut Command, reason: &str) {
    let (status, text) = said(command);
    assert!(status == 1 && text.contains(reason), "{command:?} has ended with {status}: {text}");
}

/// Returns the regular files below a directory that hold more than bookkeeping, each with its allocated bytes.
pub(super) fn data_files(directory: &Path) -> Vec<(PathBuf, usize)> {
    let mut files = Vec::new();
    // A client may remove files meanwhile.
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(found) if found.is_dir() => files.extend(data_files(&entry.path())),
            Ok(found) if found.len() > 90_000 => files.push((entry.path(), found.blocks() as usize * 512)),
            _ => {}
        }
    }
    files
}
