//! Erasure codes, disk labels and compression in a real cluster: the space that files take, what they survive, and what
//! the administrator is told.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, Flipper, OwnMount, Running, Seed, Shape, drop_cached_pages, program, random_bytes, size, sync,
    wait_for, wait_until, write_synced,
};
use serde_json::{Value, json};

use crate::snapshot_copies::trees::{archive, populate};

const BOUND: Duration = Duration::from_secs(240);
const MIB: usize = 1 << 20;

fn with_servers(chunk: usize) -> DevCluster {
    DevCluster::with_shape(Shape { meta: 1, chunk, ..Shape::STANDARD })
}

fn space(cluster: &DevCluster, field: &str) -> u64 {
    wait_for(field, BOUND, || cluster.json(&["status"])["space"][field].as_u64())
}

/// Waits until the blocks on the disks take between these multiples of `bytes`.
fn until_space(cluster: &DevCluster, bytes: usize, least: f64, most: f64) {
    wait_until(&format!("blocks of {least} to {most} times {bytes} bytes"), BOUND, || {
        let ratio = space(cluster, "live_bytes") as f64 / bytes as f64;
        eprintln!("the blocks take {ratio:.3} times the size");
        std::thread::sleep(Duration::from_millis(500));
        (least..=most).contains(&ratio)
    });
}

/// Sets a class, and waits until the first mount has had time to learn of its pool.
fn set_class(cluster: &DevCluster, path: &str, class: &[&str]) {
    cluster.administer(&[&["class", "set", "--wait", path], class].concat());
    wait_until("the placement", BOUND, || !first_class(cluster)["tolerated_servers"].is_null());
    std::thread::sleep(Duration::from_secs(2));
}

fn first_class(cluster: &DevCluster) -> Value {
    cluster.json(&["class", "list"])["directories"][0].clone()
}

fn names(servers: &[&str]) -> Vec<String> {
    servers.iter().map(|name| (*name).to_owned()).collect()
}

/// Reads a file through a new mount, which has nothing cached.
fn assert_fresh(cluster: &DevCluster, path: &str, bytes: &[u8]) {
    let path = cluster.add_mount().join(path);
    let (file, mut part) = (File::open(&path).expect("open"), vec![0; 40_000]);
    for offset in (0..bytes.len() - part.len()).step_by(MIB - 7001).take(16) {
        file.read_exact_at(&mut part, offset as u64).expect("read");
        assert!(part == bytes[offset..][..part.len()], "at {offset}");
    }
    assert!(fs::read(&path).expect("read") == bytes);
}

#[test]
fn four_plus_two_survives_two_wiped_servers_heals_and_survives_two_more() {
    let (cluster, mut rng) = (with_servers(8), Seed::new("four plus two").rng(0));
    let (data, bytes) = (cluster.mount(1).join("data"), size(48, 48, 2048) * MIB);
    fs::create_dir(&data).expect("mkdir");
    cluster.assert_refused(&["class", "set", "/data", "8+3"], "needs 11");
    set_class(&cluster, "/data", &["4+2"]);
    assert_eq!(first_class(&cluster)["tolerated_servers"], 2);
    let mut large = random_bytes(&mut rng, bytes);
    write_synced(data.join("large"), &large);
    // Blocks that a busy machine has made the client store as replicas are converted when the class is set again.
    cluster.administer(&["class", "set", "--wait", "/data", "4+2"]);
    until_space(&cluster, bytes, 1.5, 1.52);
    assert!(cluster.counter("mount1", "cairn_mount_coded_blocks_total", "shards") > 0.0);

    populate(&data.join("tree"));
    let (tree, before) = (archive(&data.join("tree")), large.clone());
    cluster.administer(&["snapshot", "create", "/data", "before"]);
    large[3 * MIB..9 * MIB].copy_from_slice(&random_bytes(&mut rng, 6 * MIB));
    File::options()
        .write(true)
        .open(data.join("large"))
        .expect("open")
        .write_all_at(&large[3 * MIB..9 * MIB], 3 * MIB as u64)
        .expect("write");
    sync(data.join("large"));
    cluster.wait_healthy();
    let assert_all = || {
        assert_fresh(&cluster, "data/large", &large);
        let mount = cluster.add_mount();
        assert!(fs::read(mount.join("data/.snapshots/before/large")).expect("read") == before);
        assert!(archive(&mount.join("data/tree")) == tree);
    };

    let wiped = names(&["chunk2", "chunk7"]);
    cluster.kill9_all(&wiped);
    wiped.iter().for_each(|name| fs::remove_dir_all(cluster.data().join(name)).expect("wipe it"));
    wait_until("the loss", BOUND, || {
        cluster.try_json(&["status"]).is_some_and(|status| status["copies"]["fewest"] == 1)
    });
    assert!(!cluster.output(&["node", "may-stop", "chunk1"]).status.success());
    wiped.iter().for_each(|name| cluster.start_wiped(name));
    cluster.up();
    assert_all();
    cluster.wait_healthy();
    let checked = cluster.json(&["fsck", "--parity"]);
    let parity = checked["disks"].as_array().expect("disks").iter().filter_map(|disk| disk["parity_checked"].as_u64());
    assert!(parity.sum::<u64>() >= 2 * (bytes / (4 * MIB)) as u64, "{checked}");

    let (degraded, lost) = (cluster.add_mount(), names(&["chunk1", "chunk4"]));
    let reader = OwnMount::with_flags(&cluster, "reader", &[]);
    cluster.kill9_all(&lost);
    assert!(fs::read(degraded.join("data/large")).expect("read") == large);
    assert!(fs::read(reader.point().join("data/.snapshots/before/large")).expect("read") == before);
    assert!(archive(&degraded.join("data/tree")) == tree);
}

#[test]
fn files_are_converted_in_both_directions_and_fail_clearly_beyond_their_parity() {
    let (cluster, mut rng) = (with_servers(4), Seed::new("two plus one").rng(0));
    let (data, bytes) = (cluster.mount(1).join("data"), random_bytes(&mut rng, 16 * MIB));
    fs::create_dir(&data).expect("mkdir");
    write_synced(data.join("old"), &bytes);
    let open = File::open(data.join("old")).expect("open");
    set_class(&cluster, "/data", &["2+1"]);
    until_space(&cluster, bytes.len(), 1.5, 1.52);
    cluster.administer(&["snapshot", "create", "/data", "coded"]);
    cluster.administer(&["class", "unset", "--wait", "/data"]);
    until_space(&cluster, bytes.len(), 3.0, 3.05);
    drop_cached_pages(&data.join("old"));
    let mut read = vec![0; bytes.len()];
    open.read_exact_at(&mut read, 0).expect("read");
    assert!(read == bytes && fs::read(data.join(".snapshots/coded/old")).expect("read") == bytes);
    cluster.administer(&["snapshot", "delete", "/data", "coded"]);

    set_class(&cluster, "/data", &["2+1", "--after", "1w"]);
    assert_eq!(first_class(&cluster)["waiting_bytes"], bytes.len());
    set_class(&cluster, "/data", &["2+1"]);
    assert_eq!(first_class(&cluster)["after_s"], 7 * 86_400, "an omitted option keeps its value");
    set_class(&cluster, "/data", &["2+1", "--after", "none"]);
    until_space(&cluster, bytes.len(), 1.5, 1.52);
    assert_eq!(cluster.json(&["replicas", "list"])["folders"], json!([{ "folder": "/data", "replicas": 2 }]));
    cluster.assert_refused(&["node", "drain", "chunk1", "chunk2"], "needs its own server");

    // Writes continue while a server is down.
    let reader = OwnMount::with_call_timeout(&cluster, "reader", Duration::from_secs(3));
    let second = cluster.add_mount();
    cluster.kill9("chunk1");
    let new = random_bytes(&mut rng, 12 * MIB);
    write_synced(data.join("new"), &new);
    assert!(
        fs::read(second.join("data/new")).expect("read") == new
            && fs::read(second.join("data/old")).expect("read") == bytes
    );

    cluster.kill9_all(&names(&["chunk2", "chunk3"]));
    assert!(fs::read(reader.point().join("data/old")).is_err());
    let is_named = |report: Value| report["files"].as_array().is_some_and(|files| files.contains(&json!("/data/old")));
    wait_until("fsck to name the file", BOUND, || cluster.try_json(&["fsck"]).is_some_and(is_named));
    cluster.up();
    cluster.wait_healthy();
    assert_fresh(&cluster, "data/old", &bytes);
}

#[test]
fn labelled_disks_store_only_the_classes_that_name_them() {
    let (cluster, mut rng) = (with_servers(5), Seed::new("labels").rng(0));
    let (mount, bytes) = (cluster.mount(1), random_bytes(&mut rng, 8 * MIB));
    fs::create_dir(mount.join("fast")).expect("mkdir");
    write_synced(mount.join("fast/file"), &bytes[..4 * MIB]);
    write_synced(mount.join("other"), &bytes[4 * MIB..]);
    cluster.assert_refused(&["disk", "label", "99", "ssd"], "no chunk server has disk 99");
    cluster.administer(&["disk", "label", "1", "ssd"]);
    cluster.assert_refused(&["class", "set", "/fast", "2", "--disks", "ssd"], "needs 2");
    cluster.assert_refused(&["class", "set", "/fast", "2", "--after", "1h"], "a delay needs");
    cluster.administer(&["disk", "label", "2", "ssd"]);
    set_class(&cluster, "/fast", &["2", "--disks", "ssd"]);
    for command in ["class", "replicas"] {
        cluster.administer(&[command, "set", "/fast", "2"]);
        assert_eq!(first_class(&cluster)["disks"], "ssd", "`{command} set` keeps the label");
    }
    wait_until("the moves off the labelled disks", BOUND, || cluster.status().moving_partitions == Some(0));
    cluster.wait_healthy();
    let status = cluster.json(&["status"]);
    let is_labelled = |node: &&Value| node["disks"][0]["disk"].as_u64().is_some_and(|disk| disk <= 2);
    let labelled = status["nodes"].as_array().expect("nodes").iter().filter(is_labelled);
    let labelled: Vec<String> = labelled.map(|node| node["name"].as_str().expect("a name").to_owned()).collect();
    let others: Vec<String> = cluster.chunk_servers().into_iter().filter(|name| !labelled.contains(name)).collect();
    assert_eq!(labelled.len(), 2);
    let reader = cluster.add_mount();
    cluster.kill9_all(&others);
    assert!(fs::read(reader.join("fast/file")).expect("read") == bytes[..4 * MIB]);
    cluster.up();
    cluster.kill9_all(&[&labelled[..], &others[..2]].concat());
    assert!(fs::read(reader.join("other")).expect("read") == bytes[4 * MIB..]);
    cluster.up();
    cluster.administer(&["disk", "label", "2", "none"]);
    cluster.assert_prints(&["class", "list"], "disks with other labels are used too");
}

#[test]
fn text_is_stored_compressed_unless_the_mount_declines_and_survives_a_restart() {
    let cluster = with_servers(3);
    cluster.switch_defragmentation_off();
    let text =
        |word: &str| (0..300_000).map(|line| format!("{word} number {line:012}\n")).collect::<String>().into_bytes();
    let write = |mount: &Path, word: &str| write_synced(mount.join(word), text(word));
    let plain = OwnMount::with_flags(&cluster, "plain", &["--nocompress"]);
    write(plain.point(), "plain");
    until_space(&cluster, text("plain").len(), 3.0, 3.05);
    assert_eq!(space(&cluster, "compression_saved_bytes"), 0);
    write(&cluster.mount(1), "small");
    until_space(&cluster, text("plain").len(), 3.3, 4.2);
    // The third replica may come late.
    cluster.wait_healthy();
    let saved = wait_for("the savings of all servers", BOUND, || {
        let of = |name| cluster.counter(name, "cairn_chunk_compression_saved_bytes", "") as u64;
        let (each, sum) = (["chunk1", "chunk2", "chunk3"].map(of), space(&cluster, "compression_saved_bytes"));
        (each == [sum / 3; 3]).then_some(sum)
    });
    assert!(saved > text("small").len() as u64);
    wait_until("the saving in the status", BOUND, || cluster.administer(&["status"]).contains("compressed to"));

    cluster.kill9_all(&cluster.chunk_servers());
    cluster.up();
    wait_until("the same saving", BOUND, || space(&cluster, "compression_saved_bytes") == saved);
    assert_fresh(&cluster, "small", &text("small"));
    let remote = OwnMount::with_flags(&cluster, "remote", &["--local-files=false"]);
    assert!(fs::read(remote.point().join("small")).expect("read") == text("small"));
}

#[test]
fn a_code_that_lacks_a_server_does_not_block_the_repair_of_replicas() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, chunk: 3, replicas: 2, ..Shape::STANDARD });
    fs::create_dir(cluster.mount(1).join("data")).expect("mkdir");
    set_class(&cluster, "/data", &["2+1"]);
    cluster.kill9("chunk1");
    let repair = || cluster.try_json(&["status"]).map_or(Value::Null, |status| status["repair"].clone());
    wait_until("one absent server", BOUND, || {
        let repair = repair();
        repair["absent"].as_array().is_some_and(|absent| absent.len() == 1)
            && (&repair["missing_servers"], &repair["missing_disks"]) == (&json!(0), &json!(0))
    });
    cluster.administer(&["repair"]);
}

/// With three servers and one shard on each, 60 blocks give some disk more than the 16 parity shards of one page.
#[test]
fn fsck_checks_each_parity_shard_once_on_both_sides_of_a_page() {
    const BLOCK: usize = 256 << 10;
    let (cluster, mut rng) = (with_servers(3), Seed::new("parity pages").rng(0));
    let data = cluster.mount(1).join("data");
    fs::create_dir(&data).expect("mkdir");
    for (from, blocks) in [(0, 15), (15, 60)] {
        (from..blocks).for_each(|number| write_synced(data.join(number.to_string()), random_bytes(&mut rng, BLOCK)));
        set_class(&cluster, "/data", &["2+1"]);
        cluster.wait_healthy();
        let report = cluster.json(&["fsck", "--parity"]);
        assert_eq!((total(&report, "parity_checked"), total(&report, "shards_read")), (blocks, 3 * blocks), "{report}");
    }
}

/// Adds up a field of all disks in a report of `fsck`.
fn total(report: &Value, field: &str) -> u64 {
    report["disks"].as_array().expect("disks").iter().map(|disk| disk[field].as_u64().expect("a number")).sum()
}

/// Runs a check that must find a problem, and returns its report.
fn failed_fsck(cluster: &DevCluster, flags: &[&str]) -> Value {
    let output = cluster.output(&[&["fsck", "--json"], flags].concat());
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
fn fsck_reports_rotten_data_and_parity_shards_until_they_are_repaired() {
    const BLOCKS: u64 = 12;
    let (cluster, mut rng) = (with_servers(3), Seed::new("rotten shards").rng(0));
    // A scrub would find the damage before the check does.
    let _servers = ["chunk1", "chunk2", "chunk3"].map(|name| {
        cluster.kill9(name);
        let flags = ["--scrub-bytes-per-second=0", "--config"];
        Running::start(Command::new(program("cairn-chunk")).args(flags).arg(cluster.config(name)))
    });
    let is_sound = |report: Value| report["sound"] == true && report["under_replicated"] == 0;
    let until_sound = || wait_until("all shards", BOUND, || cluster.try_json(&["fsck"]).is_some_and(is_sound));
    until_sound();
    cluster.switch_defragmentation_off();
    let data = cluster.mount(1).join("data");
    fs::create_dir(&data).expect("mkdir");
    (0..BLOCKS).for_each(|number| write_synced(data.join(number.to_string()), random_bytes(&mut rng, MIB / 4)));
    set_class(&cluster, "/data", &["2+1"]);
    until_space(&cluster, BLOCKS as usize * MIB / 4, 1.5, 1.6);
    until_sound();
    let mut rot = |name: &str| drop(Flipper::flip(&cluster.data().join(name), 16 << 10, &mut rng).expect("flip"));

    rot("chunk1");
    let report = failed_fsck(&cluster, &["--parity"]);
    assert_eq!(["damaged", "missing", "parity_wrong"].map(|field| total(&report, field)), [BLOCKS, 0, 0], "{report}");
    assert_eq!(report["files"].as_array().map(Vec::len), Some(BLOCKS as usize), "{report}");
    until_sound();
    cluster.administer(&["fsck", "--parity"]);

    // Two damaged shards of a block stay in the repair queue.
    rot("chunk2");
    rot("chunk3");
    failed_fsck(&cluster, &["--parity"]);
    wait_until("the loss", BOUND, || cluster.try_json(&["fsck"]).is_some_and(|report| report["lost_blocks"] == BLOCKS));
    for flags in [&[][..], &["--repair"], &["--parity"]] {
        assert_eq!(total(&failed_fsck(&cluster, flags), "damaged"), 2 * BLOCKS, "{flags:?}");
    }
}

#[test]
fn fsck_names_a_server_that_has_never_reported_to_the_leader() {
    let cluster = DevCluster::start();
    write_synced(cluster.mount(1).join("file"), vec![1; MIB]);
    cluster.wait_healthy();
    cluster.kill9_all(&["chunk1".to_owned(), cluster.leader()]);
    wait_until("the new leader's count", BOUND, || {
        cluster.try_json(&["status"]).is_some_and(|status| status["copies"]["counted"] == true)
    });
    let report = failed_fsck(&cluster, &[]);
    let is_unchecked = |disk: &Value| disk["server"] == "chunk1" && disk["problem"].is_string();
    assert!(report["disks"].as_array().expect("disks").iter().any(is_unchecked), "{report}");
}

#[test]
fn eight_plus_three_takes_its_share_of_space_and_survives_three_lost_servers() {
    let (cluster, bytes) = (with_servers(11), random_bytes(&mut Seed::new("eight plus three").rng(0), 32 * MIB));
    fs::create_dir(cluster.mount(1).join("data")).expect("mkdir");
    set_class(&cluster, "/data", &["8+3"]);
    write_synced(cluster.mount(1).join("data/large"), &bytes);
    cluster.administer(&["class", "set", "--wait", "/data", "8+3"]);
    until_space(&cluster, bytes.len(), 1.375, 1.41);
    cluster.wait_healthy();
    let reader = cluster.add_mount();
    cluster.kill9_all(&names(&["chunk1", "chunk5", "chunk11"]));
    assert!(fs::read(reader.join("data/large")).expect("read") == bytes);
}
