//! Folders have their own numbers of replicas: the disks hold as many copies as was asked for, of old, new and moved files,
//! and no program notices a change.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, PauseMeter, Seed, Shape, random_bytes, wait_for, wait_until};
use rand::rngs::StdRng;
use serde_json::Value;

/// Files that are written at once; each is one block.
const FILES: u64 = 20;
/// Too many for the mount to keep them when they are written.
const FILE_BYTES: usize = 300 << 10;
const BOUND: Duration = Duration::from_secs(90);

fn write_files(folder: &Path, rng: &mut StdRng) -> Vec<Vec<u8>> {
    fs::create_dir_all(folder).expect("mkdir");
    let write = |number: u64| {
        let bytes = random_bytes(rng, FILE_BYTES);
        let mut file = File::create(folder.join(number.to_string())).expect("create");
        file.write_all(&bytes).and_then(|()| file.sync_all()).expect("write");
        bytes
    };
    (0..FILES).map(write).collect()
}

fn assert_files(folder: &Path, written: &[Vec<u8>]) {
    for (number, bytes) in written.iter().enumerate() {
        assert!(fs::read(folder.join(number.to_string())).expect("read") == *bytes, "{number} in {}", folder.display());
    }
}

fn listed(cluster: &DevCluster) -> Value {
    cluster.json(&["replicas", "list"])
}

/// Waits until all disks together hold so many.
fn until_copies(cluster: &DevCluster, copies: u64) {
    wait_until(&format!("{copies} copies"), BOUND, || {
        cluster.status().blocks() == copies && listed(cluster)["pending"] == 0
    });
}

#[test]
fn the_disks_hold_as_many_copies_as_folders_ask_for() {
    let mut rng = Seed::new("folder_replicas").rng(0);
    let cluster = DevCluster::with_shape(Shape { chunk: 4, ..Shape::STANDARD });
    let mount = cluster.mount(1);
    let old = write_files(&mount.join("top/few/old"), &mut rng);
    until_copies(&cluster, 3 * FILES);
    cluster.assert_refused(&["replicas", "set", "/top", "5"], "add chunk servers first");
    cluster.assert_refused(&["replicas", "set", "/top/few/old/0", "2"], "is not a directory");
    cluster.assert_refused(&["replicas", "set", "/nowhere", "2"], "there is no");

    // Under its exclusive lease the mount keeps the names of the old blocks.
    let held = File::options().read(true).write(true).open(mount.join("top/few/old/0")).expect("open");
    let changed = held.metadata().and_then(|metadata| metadata.modified()).expect("stat");
    cluster.administer(&["replicas", "set", "--wait", "/top/few", "1"]);
    until_copies(&cluster, FILES);
    rustix::fs::fadvise(&held, 0, None, rustix::fs::Advice::DontNeed).expect("fadvise");
    let mut bytes = vec![0; FILE_BYTES];
    held.read_exact_at(&mut bytes, 0).expect("read");
    assert!(bytes == old[0] && held.metadata().and_then(|metadata| metadata.modified()).expect("stat") == changed);
    drop(held);
    cluster.assert_refused(&["node", "may-stop", "chunk1"], "no available replica");

    let converted = listed(&cluster)["converted_bytes"].as_u64().expect("a number");
    let new = write_files(&mount.join("top/few/a/b/new"), &mut rng);
    until_copies(&cluster, 2 * FILES);
    let more = listed(&cluster)["converted_bytes"].as_u64().expect("a number").saturating_sub(converted);
    assert!(more < FILES / 2 * FILE_BYTES as u64, "new files are written with their number at once");

    // The cluster does not know this folder yet.
    fs::create_dir_all(mount.join("top/made/many")).expect("mkdir");
    cluster.administer(&["replicas", "set", "/top/made/many", "4"]);
    fs::rename(mount.join("top/few/a"), mount.join("top/made/many/a")).expect("rename");
    cluster.kill9(&cluster.leader());
    cluster.up();
    until_copies(&cluster, 5 * FILES);
    cluster.assert_refused(&["node", "drain", "chunk1"], "cairnctl replicas");
    cluster.administer(&["replicas", "unset", "--wait", "/top/few"]);
    until_copies(&cluster, 7 * FILES);
    assert_eq!(listed(&cluster)["folders"], serde_json::json!([{ "folder": "/top/made/many", "replicas": 4 }]));
    cluster.administer(&["fsck"]);

    let other = cluster.add_mount();
    assert_files(&other.join("top/few/old"), &old);
    cluster.kill9_all(&["chunk1", "chunk2", "chunk3"].map(String::from));
    assert_files(&other.join("top/made/many/a/b/new"), &new);
}

#[test]
fn a_folder_with_two_copies_does_without_a_server_and_heals() {
    let (cluster, mut rng) =
        (DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD }), Seed::new("two_copies").rng(0));
    let (mount, meter) = (cluster.mount(1), PauseMeter::start(&cluster.mount(1).join("pauses")));
    cluster.administer(&["replicas", "set", "--wait", "/", "2"]);
    let before = write_files(&mount.join("before"), &mut rng);
    cluster.kill9("chunk2");
    let meanwhile = write_files(&mount.join("meanwhile"), &mut rng);
    wait_for("the reason", BOUND, || listed(&cluster)["waits_for"].as_str()?.contains("chunk2 is down").then_some(()));
    eprintln!("{:?}", meter.stop());

    fs::remove_dir_all(cluster.data().join("chunk2")).expect("wipe it");
    cluster.start_wiped("chunk2");
    cluster.up();
    wait_until("the conversion", BOUND, || listed(&cluster)["pending"] == 0);
    cluster.wait_healthy();
    let other = cluster.add_mount();
    cluster.kill9("chunk1");
    assert_files(&other.join("before"), &before);
    assert_files(&other.join("meanwhile"), &meanwhile);
}
