//! Clients and gateways that use one cache directory share its size, but only equal mounts share its entries.

use std::fs::File;

use cairn_cluster_tests::harness::{signal, wait_until};
use rustix::process::Signal;

use super::support::{
    BOUND, MIB, assert_reads, cluster, data_files, directory, json, mount, served_during, store, store_bytes,
    without_chunk_server,
};

#[test]
fn two_clients_stay_within_the_size_although_they_are_killed() {
    let cluster = cluster();
    let files = ["a", "b", "c", "d"].map(|name| (name, store(&cluster, name, 20 * MIB)));
    let used = || data_files(&directory(&cluster)).iter().map(|(_, bytes)| bytes).sum::<usize>();
    for (round, pair) in files.chunks(2).enumerate() {
        let mounts = [0, 1].map(|number| mount(&cluster, &format!("mount{round}{number}"), "24M", &[]));
        std::thread::scope(|scope| {
            for (mount, (name, bytes)) in mounts.iter().zip(pair) {
                scope.spawn(move || assert_reads(mount.point().join(name), bytes));
            }
        });
        // The first clients die with writes that they have not recorded, and the next ones must find these.
        if round == 0 {
            wait_until("cached data", BOUND, || used() >= 12 * MIB);
            assert!(signal(mounts[1].pid(), Signal::KILL));
        } else {
            // The writes that the other client has still queued could evict the warmed file.
            assert!(signal(mounts[1].pid(), Signal::KILL));
            json("warm", mounts[0].point().join("c"));
            wait_until("the cache to fit its size", BOUND, || used() <= 24 * MIB);
        }
        assert!(signal(mounts[0].pid(), Signal::KILL));
    }
}

#[test]
fn mounts_of_different_directories_do_not_hit_each_others_entries() {
    let cluster = cluster();
    let bytes = store(&cluster, "one/file", MIB);
    store_bytes(&cluster, "two/file", &bytes);
    let [one, again, two] = [("one", "/one"), ("again", "/one"), ("two", "/two")]
        .map(|(name, folder)| mount(&cluster, name, "64M", &["--folder", folder]));
    json("warm", one.point());
    assert_eq!([&again, &two].map(|mount| json("status", mount.point())["cached_bytes"].take()), [MIB, 0]);
    assert!(served_during(&cluster, || assert_reads(two.point().join("file"), &bytes)) >= MIB);
    without_chunk_server(&cluster, || assert_reads(again.point().join("file"), &bytes));
}

#[test]
fn a_restarted_gateway_serves_objects_from_its_cache_until_they_change() {
    let cluster = cluster();
    let access = cluster.start_s3();
    let request = |address, method, path, body: &str| access.key.request(address, method, path, body).success();
    let [old, new] = ["old ", "new "].map(|word| word.repeat(MIB / 8));
    request(access.address, "PUT", "/bucket", "");
    store_bytes(&cluster, "bucket/object", old.as_bytes());
    let place = format!("--cache-dir={}", directory(&cluster).display());
    let start = || cluster.another_gateway(&[&place, "--cache-size=64M", "--cache-free=0%", "--local-files=false"]);
    let mut first = start();
    assert!(request(first.address, "GET", "/bucket/object", "") == old);
    wait_until("the cached object", BOUND, || data_files(&directory(&cluster)).iter().any(|file| file.1 > MIB / 2));
    // A writer holds this lock until its file is complete, and an exit does not wait for it.
    File::open(directory(&cluster).join("v1/ledger")).and_then(|ledger| ledger.lock()).expect("the ledger");
    first.terminate();
    assert!(first.wait().success());
    let second = start();
    without_chunk_server(&cluster, || assert!(request(second.address, "GET", "/bucket/object", "") == old));
    request(access.address, "PUT", "/bucket/object", &new);
    assert!(request(second.address, "GET", "/bucket/object", "") == new);
}
