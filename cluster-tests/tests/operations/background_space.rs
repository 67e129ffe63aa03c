//! Repair, conversions and defragmentation on nearly full disks, and beside work that cannot continue.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, random_bytes, sync, wait_until, write_synced};
use rand::RngExt;

const BOUND: Duration = Duration::from_secs(240);
const MIB: usize = 1 << 20;
/// Disks of this size have a reserve of 64 MiB, and a floor of 16 MiB.
const DISK_MIB: u32 = 256;
const AT_FLOOR: &str = "is kept for applications";

/// Starts a cluster with the directories `plain` and `coded`, of which the second has the class 2+1.
fn start(chunk: usize) -> (DevCluster, PathBuf) {
    let cluster = DevCluster::with_shape(Shape { meta: 1, chunk, ..Shape::STANDARD }.on_small_disks(DISK_MIB));
    let mount = cluster.mount(1);
    for name in ["plain", "coded"] {
        fs::create_dir(mount.join(name)).expect("mkdir");
    }
    cluster.administer(&["class", "set", "--wait", "/coded", "2+1"]);
    until("the placement", || !cluster.json(&["class", "list"])["directories"][0]["tolerated_servers"].is_null());
    (cluster, mount)
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_until(what, BOUND, || {
        std::thread::sleep(Duration::from_millis(300));
        holds()
    });
}

fn free(cluster: &DevCluster, server: &str) -> usize {
    let space = rustix::fs::statvfs(cluster.data().join(server)).expect("statvfs");
    ((space.f_bavail * space.f_frsize) as usize).saturating_sub(64 * MIB)
}

/// Fills a disk until this many MiB are free beyond its reserve, and returns the file that fills it.
fn crowd(cluster: &DevCluster, server: &str, mib: usize) -> PathBuf {
    let ballast = cluster.data().join(server).join("ballast");
    write_synced(&ballast, vec![1; free(cluster, server) - mib * MIB]);
    until("the report of the disk", || {
        let status = cluster.json(&["status"]);
        let node = status["nodes"].as_array().expect("nodes").iter().find(|node| node["name"] == server);
        node.expect("the server")["disks"][0]["free_bytes"].as_u64().is_some_and(|free| free < (mib as u64 + 4) << 20)
    });
    ballast
}

/// Waits until the blocks on all disks take between these numbers of MiB.
fn until_stored(cluster: &DevCluster, least: f64, most: f64) {
    until(&format!("blocks of {least} to {most} MiB"), || {
        let live = cluster.json(&["status"])["space"]["live_bytes"].as_f64();
        live.is_some_and(|bytes| (least..=most).contains(&(bytes / MIB as f64)))
    });
}

fn until_finding(cluster: &DevCluster, part: &str) {
    until(&format!("a finding with {part:?}"), || {
        String::from_utf8_lossy(&cluster.output(&["status", "--check"]).stdout).contains(part)
    });
}

fn rename(mount: &Path, from: &str, to: &str) {
    fs::rename(mount.join(from), mount.join(to)).expect("rename");
    sync(mount);
}

fn write_random(path: impl AsRef<Path>, mib: usize, number: u64) -> Vec<u8> {
    let bytes = random_bytes(&mut Seed::new("background space").rng(number), mib * MIB);
    write_synced(path, &bytes);
    bytes
}

#[test]
fn below_the_floor_a_conversion_continues_only_if_it_frees_space() {
    let (cluster, mount) = start(3);
    let bytes = write_random(mount.join("plain/file"), 2, 0);
    until_stored(&cluster, 6.0, 6.1);
    let ballast = crowd(&cluster, "chunk1", 8);
    cluster.administer(&["snapshot", "create", "/plain", "before"]);
    rename(&mount, "plain/file", "coded/file");
    until_finding(&cluster, "that retain the old blocks");
    until_stored(&cluster, 6.0, 6.1);
    cluster.administer(&["snapshot", "delete", "/plain", "before"]);
    until_stored(&cluster, 3.0, 3.04);

    rename(&mount, "coded/file", "plain/file");
    until_finding(&cluster, "of chunk1 is kept for applications");
    cluster.assert_prints(&["class", "list"], AT_FLOOR);
    fs::remove_file(ballast).expect("unlink");
    until_stored(&cluster, 6.0, 6.1);
    assert!(fs::read(cluster.add_mount().join("plain/file")).expect("read") == bytes);
}

#[test]
fn below_the_floor_repair_waits_while_applications_write_and_defragmentation_frees_space() {
    let (cluster, mount) = start(3);
    let ballast = crowd(&cluster, "chunk1", 12);
    let bytes = write_random(mount.join("cut"), 4, 0);
    File::options().write(true).open(mount.join("cut")).expect("open").set_len(MIB as u64).expect("truncate");
    until_stored(&cluster, 3.0, 3.1);
    cluster.kill9("chunk1");
    write_random(mount.join("missed"), 4, 1);
    write_random(mount.join("missed too"), 4, 2);
    // A new client does not continue the uploads to the server that was down.
    cluster.down();
    cluster.up();
    until_finding(&cluster, "of chunk1 is kept for applications");
    assert!(free(&cluster, "chunk1") > 9 * MIB);
    fs::remove_file(ballast).expect("unlink");
    until_stored(&cluster, 27.0, 27.3);
    assert!(fs::read(mount.join("cut")).expect("read") == bytes[..MIB]);
}

#[test]
fn waiting_blocks_are_coded_early_on_a_disk_that_runs_short_unless_their_shards_are_larger() {
    let (cluster, mount) = start(3);
    let waiting = || cluster.json(&["class", "list"])["directories"][0]["waiting_bytes"].as_u64();
    write_random(mount.join("plain/random"), 2, 0);
    // The halves differ, because a flush may store them as two blocks, and equal blocks count once.
    let text = [vec![b'x'; MIB], vec![b'y'; MIB]].concat();
    write_synced(mount.join("plain/text"), &text);
    cluster.administer(&["class", "set", "--wait", "/coded", "2+1", "--after", "1w"]);
    rename(&mount, "plain", "coded/plain");
    until("the queue", || waiting() == Some(4 << 20));
    crowd(&cluster, "chunk1", 24);
    until("the early conversion", || waiting() == Some(0));
    until_stored(&cluster, 3.0, 3.2);
    assert!(fs::read(cluster.add_mount().join("coded/plain/text")).expect("read") == text);
}

#[test]
fn a_code_that_lacks_a_server_leaves_no_shards_and_no_weak_data_behind() {
    let (cluster, mount) = start(3);
    write_random(mount.join("plain/file"), 2, 0);
    until_stored(&cluster, 6.0, 6.1);
    // The conversion begins before the leader misses the server.
    cluster.kill9("chunk1");
    rename(&mount, "plain/file", "coded/file");
    until("the conversion to wait", || cluster.json(&["class", "list"])["waits_for"].is_string());
    fs::remove_file(mount.join("coded/file")).expect("unlink");
    sync(&mount);
    cluster.up();
    until_stored(&cluster, 0.0, 0.0);

    cluster.administer(&["class", "set", "--wait", "/plain", "1"]);
    let stored_as = |path: String| cluster.json(&["info", &path])["data"]["stored_as"].to_string();
    let mut rng = Seed::new("weak data").rng(0);
    (0..48).for_each(|number| write_synced(mount.join(format!("plain/{number}")), random_bytes(&mut rng, MIB / 4)));
    until_stored(&cluster, 12.0, 12.1);
    cluster.kill9("chunk1");
    until_finding(&cluster, "chunk1");
    (0..48).for_each(|number| rename(&mount, &format!("plain/{number}"), &format!("coded/{number}")));
    // About a quarter of the blocks have neither their replica nor one of their two new owners on chunk1.
    until("a second replica", || (0..48).any(|number| stored_as(format!("/coded/{number}")).contains("2 replicas")));
    cluster.up();
    until_stored(&cluster, 18.0, 18.2);
}

#[test]
fn an_application_overwrites_its_files_during_all_background_work_at_85_percent() {
    let (cluster, mount) = start(5);
    until("the first moves", || cluster.status().moving_partitions == Some(0));
    fs::create_dir(mount.join("plain/data")).expect("mkdir");
    let data: Vec<Vec<u8>> =
        (0..144).map(|number| write_random(mount.join(format!("plain/data/{number}")), 1, number)).collect();
    let mut own = write_random(mount.join("own"), 2, 999);
    until_stored(&cluster, 438.0, 442.0);
    for server in cluster.chunk_servers() {
        crowd(&cluster, &server, (DISK_MIB as usize - 64) * 15 / 100);
    }
    let file = File::options().write(true).open(mount.join("own")).expect("open");
    let (stop, stopped) = mpsc::channel::<()>();
    let application = std::thread::spawn(move || {
        let mut rng = Seed::new("overwrites").rng(0);
        while stopped.recv_timeout(Duration::from_millis(250)) == Err(mpsc::RecvTimeoutError::Timeout) {
            let (at, bytes) = (rng.random_range(0..8) * MIB / 4, random_bytes(&mut rng, MIB / 4));
            file.write_all_at(&bytes, at as u64).and_then(|()| file.sync_all()).expect("an overwrite");
            own[at..][..bytes.len()].copy_from_slice(&bytes);
        }
        own
    });
    let until_settled = || {
        until("the end of the background work", || {
            let status = cluster.json(&["status"]);
            status["moving_partitions"] == 0 && status["copies"]["converting"] == false
        });
    };

    cluster.kill9("chunk5");
    until("the loss", || cluster.try_json(&["status"]).is_some_and(|status| status["repair"]["absent"][0].is_object()));
    cluster.administer(&["repair"]);
    until_finding(&cluster, AT_FLOOR);
    cluster.administer(&["class", "set", "/plain/data", "2+1"]);
    until_settled();

    cluster.assert_refused(&["class", "unset", "/plain/data"], "free");
    (0..144).for_each(|number| rename(&mount, &format!("plain/data/{number}"), &format!("plain/{number}")));
    until_finding(&cluster, AT_FLOOR);
    rename(&mount, "plain", "coded/plain");
    until_settled();

    let status = cluster.json(&["status"]);
    let first = status["nodes"].as_array().expect("nodes").iter().find(|node| node["name"] == "chunk1");
    let disk = first.expect("chunk1")["disks"][0]["disk"].to_string();
    for label in ["hdd", "none"] {
        until("a plan that fits", || cluster.output(&["disk", "label", "--dry-run", &disk, label]).status.success());
        cluster.administer(&["disk", "label", &disk, label]);
        until("the moves", || cluster.status().moving_partitions > Some(0));
        until_settled();
    }

    drop(stop);
    let (own, fresh) = (application.join().expect("the application gets no error"), cluster.add_mount());
    assert!(fs::read(fresh.join("own")).expect("read") == own);
    for (number, bytes) in data.iter().enumerate() {
        assert!(fs::read(fresh.join(format!("coded/plain/{number}"))).expect("read") == *bytes);
    }
}
