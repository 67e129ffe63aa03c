//! `cairnctl cache warm`, `status` and `clear`, and what reads then fetch.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::process::Command;

use cairn_cluster_tests::harness::{SmallDisks, program, run, sync, write_synced};
use rustix::fs::{XattrFlags, getxattr, getxattr_query, listxattr, setxattr};
use rustix::io::Errno;
use serde_json::Value;

use super::support::{
    MIB, assert_fails, assert_reads, cluster, command, data_files, directory, json, mount, store, store_bytes,
    without_chunk_server,
};

fn numbers<const N: usize>(result: &Value, fields: [&str; N]) -> [usize; N] {
    fields.map(|field| result[field].as_u64().expect("a number") as usize)
}

#[test]
fn after_warming_a_new_mount_fetches_nothing_but_what_has_changed() {
    const LARGE: usize = 9 * MIB + 20_001;
    const CHANGED: usize = MIB / 2;
    let cluster = cluster();
    let sizes = [("data/large", LARGE), ("data/inner/small", 100_000), ("data/inline", 10), ("data/empty", 0)];
    let files = sizes.map(|(name, length)| (name, store(&cluster, name, length)));
    // The second part of this file lies beyond what one request handles.
    let sparse = File::create(cluster.mount(1).join("data/sparse")).expect("create");
    sparse.write_all_at(&files[1].1[1..], 200 << 20).and_then(|()| sparse.sync_all()).expect("write");
    store(&cluster, "other", MIB);
    symlink("../other", cluster.mount(1).join("data/link")).expect("symlink");
    store(&cluster, "data/covered/file", MIB);
    let in_blocks = LARGE + 100_000 + 99_999;

    let first = mount(&cluster, "first", "64M", &[]);
    let data = first.point().join("data");
    let other_mount = SmallDisks::mount(&data, &["covered".to_owned()], 1);
    fs::write(data.join("covered/local"), "x").expect("write");
    let fields = ["files", "bytes", "cached_bytes", "fetched_bytes"];
    assert_eq!(numbers(&json("status", &data), fields), [5, in_blocks, 0, 0]);
    assert_eq!(numbers(&json("warm", &data), fields), [5, in_blocks, in_blocks, in_blocks]);
    assert_eq!(numbers(&json("warm", &data), fields), [5, in_blocks, in_blocks, 0]);
    drop((other_mount, first));

    let second = mount(&cluster, "second", "64M", &[]);
    let read_all = || files.iter().for_each(|(name, bytes)| assert_reads(second.point().join(name), bytes));
    without_chunk_server(&cluster, read_all);
    let large = second.point().join("data/large");
    let text = run(&mut command("status", &large));
    assert!(text.contains("9.0 MiB of 9.0 MiB (100 %) in 1 file\n") && text.contains("disk     working"), "{text}");
    let [hits, misses] = numbers(&json("status", &large)["cache"], ["hit_bytes", "miss_bytes"]);
    assert!(hits >= 9 * MIB && misses == 0, "{hits} and {misses}");

    let mut changed = files[0].1.clone();
    changed[..CHANGED].reverse();
    let writer = File::options().write(true).open(cluster.mount(1).join("data/large")).expect("open");
    writer.write_all_at(&changed[..CHANGED], 0).and_then(|()| writer.sync_all()).expect("write");
    assert_eq!(numbers(&json("status", &large), ["bytes", "cached_bytes"]), [LARGE, LARGE - CHANGED]);
    assert_reads(&large, &changed);

    // The second client may still have queued writes, which could arrive after the cache is cleared.
    drop(second);
    let third = mount(&cluster, "third", "64M", &[]);
    let large = third.point().join("data/large");
    json("warm", &large);
    let cleared: Value = serde_json::from_str(&run(command("clear", directory(&cluster)).arg("--json"))).expect("JSON");
    assert!(numbers(&cleared, ["bytes"])[0] >= in_blocks && data_files(&directory(&cluster)).is_empty(), "{cleared}");
    assert_eq!(json("status", &large)["cached_bytes"], 0);
    assert_reads(&large, &changed);
}

#[test]
fn warming_fails_unless_all_paths_fit_together() {
    let cluster = cluster();
    let bytes = ["data/a", "data/b"].map(|name| store(&cluster, name, 10 * MIB));
    let mount = mount(&cluster, "small", "16M", &[]);
    let [data, a, b] = ["data", "data/a", "data/b"].map(|name| mount.point().join(name));
    assert_eq!(json("warm", &a)["cached_bytes"], 10 * MIB);
    assert_fails(&mut command("warm", &data), "does not fit");
    assert_fails(command("warm", &a).arg(&b), "does not fit");
    assert_eq!(json("warm", &b)["cached_bytes"], 10 * MIB);
    assert_reads(a, &bytes[0]);
}

#[test]
fn copies_of_a_file_need_room_only_once() {
    let cluster = cluster();
    let bytes = store(&cluster, "data/0", 8 * MIB);
    (1..8).for_each(|copy| store_bytes(&cluster, &format!("data/{copy}"), &bytes));
    let mount = mount(&cluster, "small", "16M", &[]);
    assert_eq!(json("warm", mount.point().join("data"))["cached_bytes"], 64 * MIB);
}

#[test]
fn warming_does_not_evict_the_cached_rest_of_its_own_file() {
    let cluster = cluster();
    let mount = mount(&cluster, "small", "24M", &[]);
    for (name, mib) in [("old", 16), ("new", 12)] {
        store(&cluster, name, mib * MIB);
        json("warm", mount.point().join(name));
    }
    // What remains of the first file is now the oldest data in a full cache.
    assert_eq!(json("warm", mount.point().join("old"))["cached_bytes"], 16 * MIB);
}

#[test]
fn an_ordinary_user_warms_exactly_what_that_user_may_read() {
    let cluster = cluster();
    for (name, mode) in [("data/public", 0o444), ("data/secret\x1b", 0o600), ("data/closed/file", 0o644)] {
        store(&cluster, name, MIB);
        fs::set_permissions(cluster.mount(1).join(name), Permissions::from_mode(mode)).expect("chmod");
    }
    fs::set_permissions(cluster.mount(1).join("data/closed"), Permissions::from_mode(0o700)).expect("chmod");
    let mount = mount(&cluster, "shared", "64M", &["--read-only"]);
    // The user may not be able to enter the build directory.
    let (data, copy) = (mount.point().join("data"), cluster.outside().join("cairnctl"));
    fs::copy(program("cairnctl"), &copy).expect("copy");
    let as_user = |verb: &str, path| {
        let mut command = Command::new(&copy);
        command.args(["cache", verb]).arg(path).uid(1500).gid(1500);
        command
    };
    run(&mut as_user("warm", data.join("public")));
    for reason in ["secret\\u{1b}: Permission denied", "closed: Permission denied", "2 paths could not be read"] {
        assert_fails(&mut as_user("warm", data.clone()), reason);
    }
    assert_fails(&mut as_user("status", data.join("secret\x1b")), "Permission denied");
    assert_fails(&mut as_user("clear", directory(&cluster)), "cache clear");
    assert_eq!(numbers(&json("status", &data), ["bytes", "cached_bytes"]), [3 * MIB, MIB]);
}

#[test]
fn a_snapshot_is_warmed_only_if_it_is_named() {
    let cluster = cluster();
    let old = store(&cluster, "data/file", 2 * MIB);
    cluster.administer(&["snapshot", "create", "/data", "one"]);
    store(&cluster, "data/file", MIB);
    let first = mount(&cluster, "first", "64M", &[]);
    assert_eq!(json("warm", first.point().join("data"))["fetched_bytes"], MIB);
    assert_eq!(json("status", first.point().join("data/.snapshots/one/file"))["cached_bytes"], 0);
    assert_eq!(json("warm", first.point().join("data/.snapshots"))["fetched_bytes"], 2 * MIB);
    let second = mount(&cluster, "second", "64M", &[]);
    without_chunk_server(&cluster, || assert_reads(second.point().join("data/.snapshots/one/file"), &old));
}

#[test]
fn the_attributes_are_hidden_and_a_request_for_their_size_fetches_nothing() {
    let cluster = cluster();
    store(&cluster, "file", MIB);
    let mount = mount(&cluster, "cached", "64M", &[]);
    let (file, name, mut buffer) = (mount.point().join("file"), "user.cairn.cache.warm.0", [0; 4096]);
    let size = getxattr_query(&file, name).expect("the size");
    assert_eq!(json("status", &file)["cached_bytes"], 0);
    assert!(getxattr(&file, name, &mut buffer[..size]).expect("the value") > 0);
    assert_eq!(listxattr(&file, &mut buffer[..]), Ok(0));
    assert_eq!(setxattr(&file, name, b"x", XattrFlags::empty()), Err(Errno::OPNOTSUPP));
}

#[test]
fn a_path_without_a_cache_is_explained() {
    let cluster = cluster();
    write_synced(cluster.outside().join("local"), "kept");
    sync(cluster.mount(1));
    for verb in ["warm", "status"] {
        assert_fails(&mut command(verb, cluster.mount(1)), "its mount has no disk cache");
        assert_fails(&mut command(verb, cluster.outside()), "not on a Cairn mount");
        assert_fails(&mut command(verb, cluster.mount(1).join("missing")), "No such file");
    }
    assert_fails(&mut command("clear", cluster.outside()), "cache clear");
    assert!(cluster.outside().join("local").exists());
}
