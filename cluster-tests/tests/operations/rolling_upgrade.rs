//! A cluster of a former release is updated server by server, in the order of the manual, while an application uses it
//! through a mount of that release. `deploy/released` builds the programs of the former releases.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use cairn_cluster_tests::harness::{
    PauseMeter, Running, drop_cached_pages, is_alive, names, program, released_programs, run, sync, wait_for,
    wait_until, write_synced,
};
use serde_json::Value;

use crate::quotas::{df, write_until_refused};

/// Longest time for a step.
const BOUND: Duration = Duration::from_secs(90);
/// The longest that a program may be kept waiting.
const PAUSE: Duration = Duration::from_secs(10);
const METADATA: [&str; 3] = ["meta1", "meta2", "meta3"];
const CHUNK: [&str; 3] = ["chunk1", "chunk2", "chunk3"];
/// A text file consists of so many copies of its name.
const TEXT_REPEATS: usize = 1_000_000;
const TWO_COPIES: [&str; 5] = ["replicas", "set", "--wait", "/", "2"];

/// A local cluster whose programs change.
struct Upgraded {
    folder: tempfile::TempDir,
    old: PathBuf,
}

impl Upgraded {
    /// Starts a cluster of a release with one mount, and writes a file.
    fn start(release: &str) -> Self {
        let old = released_programs(release);
        let folder = tempfile::Builder::new().prefix("cairn-upgrade-").tempdir().expect("temporary folder");
        let cluster = Self { folder, old };
        cluster.formerly(&["dev", "up", "--mount", cluster.path("mount1").to_str().expect("UTF-8")]);
        fs::write(cluster.path("mount1/from-before"), vec![3; 5_000_000]).expect("write");
        cluster
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, cairnctl: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(cairnctl);
        command.args(arguments).arg("--data").arg(self.path("cluster"));
        command
    }

    /// Runs a command of today's `cairnctl` that may fail.
    fn call(&self, arguments: &[&str]) -> Output {
        self.command(&program("cairnctl"), arguments).output().expect("cairnctl starts")
    }

    /// The former release's `cairnctl`.
    fn formerly(&self, arguments: &[&str]) {
        run(&mut self.command(&self.old.join("cairnctl"), arguments));
    }

    fn now(&self, arguments: &[&str]) {
        run(&mut self.command(&program("cairnctl"), arguments));
    }

    /// Stops one program in order, and starts today's in its place.
    fn update(&self, name: &str) {
        self.stop_when_allowed(name);
        self.now(&["dev", "up"]);
    }

    fn stop_when_allowed(&self, name: &str) {
        let may_stop = || self.call(&["node", "may-stop", name]).status.success().then_some(());
        if name != "mount1" {
            wait_for(&format!("that {name} may be stopped"), BOUND, may_stop);
        }
        self.stop(name);
    }

    fn stop(&self, name: &str) {
        let pid = fs::read_to_string(self.path("cluster/run").join(format!("{name}.pid"))).expect("a pid file");
        let pid: i32 = pid.trim().parse().expect("a number");
        assert!(Command::new("kill").arg(pid.to_string()).status().expect("kill").success());
        wait_until(&format!("the end of {name}"), BOUND, || !is_alive(pid));
    }

    /// Waits until `status` shows that a server runs a release.
    fn wait_for_release(&self, server: &str, release: &str) {
        wait_for(&format!("`status` to show {server} with release {release}"), BOUND, || {
            let status: Value = serde_json::from_slice(&self.call(&["status", "--json"]).stdout).ok()?;
            let node = status["nodes"].as_array()?.iter().find(|node| node["name"] == server)?;
            (node["program"]["release"] == release).then_some(())
        });
    }

    /// Updates all servers while the old mount is in use, adds a new mount, and raises the feature level.
    fn update_servers(&self, release: &str) {
        let [first, second] = ["mount1", "mount2"].map(|name| self.path(name));
        let meter = PauseMeter::start(&first.join("meter"));
        METADATA.iter().for_each(|name| self.update(name));
        self.wait_for_release("meta1", env!("CARGO_PKG_VERSION"));
        self.wait_for_release("chunk1", release);
        CHUNK.iter().for_each(|name| self.update(name));
        self.now(&["dev", "mount", "--mount", second.to_str().expect("UTF-8")]);
        work_together("old-level", [&first, &second]);
        self.now(&["feature-level", "--raise"]);
        work_together("new-level", [&first, &second]);
        let pauses = meter.stop();
        eprintln!("{pauses}");
        assert!(pauses.longest < PAUSE, "{pauses:?}");
    }

    /// The old mount gets `error` in a full directory, and sees the quota of its granted directory in `df`.
    fn check_quota_of_old_mount(&self, error: ErrorKind) {
        let (mount, limited) = (self.path("mount1"), self.path("mount1/limited"));
        fs::create_dir(&limited).and_then(|()| fs::File::open(&limited)?.sync_all()).expect("mkdir");
        self.now(&["quota", "set", "/limited", "--bytes", "1M"]);
        assert_eq!(write_until_refused(&limited.join("stream")), error);
        // The granted directory of an unrestricted client is the root.
        self.now(&["quota", "set", "/", "--bytes", "1T"]);
        wait_until("`df` to show the quota", BOUND, || df(&mount)[0] == 1 << 40);
    }

    /// Creates `/coded` with the class 2+1.
    fn create_coded_directory(&self) {
        fs::create_dir(self.path("mount1/coded")).expect("mkdir");
        sync(self.path("mount1"));
        self.formerly(&["class", "set", "--wait", "/coded", "2+1"]);
    }

    /// Writes a compressible file with at least one full block, both as replicas and as shards.
    fn write_text(&self, root: &str, name: &str) {
        for directory in [self.path(root), self.path(root).join("coded")] {
            write_synced(directory.join(name), name.repeat(TEXT_REPEATS));
        }
    }

    /// Reads the files of [`Self::write_text`].
    fn check_text(&self, root: &str, name: &str) {
        for path in [self.path(root).join(name), self.path(root).join("coded").join(name)] {
            assert!(fs::read_to_string(&path).expect("read") == name.repeat(TEXT_REPEATS), "{path:?} has other bytes");
        }
    }

    /// Switches the trash on, writes the file `/removed`, and removes it.
    fn put_text_into_trash(&self) {
        self.formerly(&["trash", "set", "--keep", "24h"]);
        write_synced(self.path("mount1/removed"), varied_text());
        fs::remove_file(self.path("mount1/removed")).expect("unlink");
        sync(self.path("mount1"));
    }

    /// Reads the file of [`Self::put_text_into_trash`].
    fn check_restored_text(&self) {
        assert!(fs::read_to_string(self.path("mount1/removed")).expect("read") == varied_text(), "it has other bytes");
    }

    /// Updates the old mount, and checks that its successor sees everything that it wrote.
    fn update_mount(&self) {
        let [first, second] = ["mount1", "mount2"].map(|name| self.path(name));
        let before = names(&first.join("together-new-level"));
        self.update("mount1");
        self.now(&TWO_COPIES);
        assert_eq!(names(&first.join("together-new-level")), before);
        assert_eq!(fs::read(first.join("from-before")).expect("read"), vec![3; 5_000_000]);
        work_together("all-new", [&second, &first]);
    }
}

/// Returns text that compresses, but not so well that its shards would be larger than its replicas.
fn varied_text() -> String {
    (0..250_000u64).map(|line| format!("another line {:016x}\n", line.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect()
}

impl Drop for Upgraded {
    fn drop(&mut self) {
        let ended = self.call(&["dev", "down"]);
        if !ended.status.success() {
            eprintln!("{}", String::from_utf8_lossy(&ended.stderr));
        }
    }
}

/// Both mounts make, rename and remove names in one folder, and each sees at once what the other has done.
fn work_together(round: &str, mounts: [&Path; 2]) {
    let shared = format!("together-{round}");
    fs::create_dir(mounts[0].join(&shared)).expect("mkdir");
    let folders = mounts.map(|mount| mount.join(&shared));
    let mut expected = BTreeSet::new();
    for number in 0..60 {
        let (here, there) = (&folders[number % 2], &folders[(number + 1) % 2]);
        let name = format!("f{number}");
        fs::write(here.join(&name), &name).expect("write");
        assert_eq!(fs::read(there.join(&name)).expect("read"), name.as_bytes(), "{round}: as written elsewhere");
        if number % 3 == 0 {
            fs::rename(there.join(&name), there.join(format!("r{number}"))).expect("rename");
            expected.insert(format!("r{number}"));
        } else if number % 3 == 1 {
            fs::remove_file(there.join(&name)).expect("unlink");
        } else {
            expected.insert(name);
        }
        assert_eq!(BTreeSet::from_iter(names(here)), expected, "{round}: after {number} files");
    }
}

#[test]
fn a_cluster_is_updated_from_0_1_0_while_it_is_used() {
    let cluster = Upgraded::start("0.1.0");
    cluster.update_servers("0.1.0");
    let refused = cluster.call(&TWO_COPIES);
    let reason = String::from_utf8_lossy(&refused.stderr);
    assert!(reason.contains("update it"), "the old mount could not read it: {refused:?}");
    cluster.update_mount();
}

#[test]
fn a_cluster_is_updated_from_0_2_0_while_it_is_used() {
    let cluster = Upgraded::start("0.2.0");
    cluster.update_servers("0.2.0");
    // A mount of this release can read the pools that today's servers convert files to.
    cluster.now(&TWO_COPIES);
    let file = cluster.path("mount1/from-before");
    drop_cached_pages(&file);
    assert!(fs::read(file).expect("read") == vec![3; 5_000_000]);
    cluster.check_quota_of_old_mount(ErrorKind::StorageFull);
    cluster.update_mount();
}

/// `handover::planned` tests how a client of this release hands its mount over.
#[test]
fn a_cluster_is_updated_from_0_3_0_while_it_is_used() {
    let cluster = Upgraded::start("0.3.0");
    cluster.formerly(&["snapshot", "create", "/", "before"]);
    cluster.update_servers("0.3.0");
    // The older `cairnctl` still administers the cluster.
    cluster.formerly(&["snapshot", "create", "/", "after"]);
    for mount in ["mount1", "mount2"] {
        assert!(
            fs::read(cluster.path(mount).join(".snapshots/before/from-before")).expect("read") == vec![3; 5_000_000]
        );
    }
    cluster.check_quota_of_old_mount(ErrorKind::QuotaExceeded);
    // The servers decompress blocks for the old mount, but it could not read shards.
    let (text, coded) = (varied_text(), ["class", "set", "--wait", "/", "2+1"]);
    write_synced(cluster.path("mount2/text"), &text);
    assert!(fs::read(cluster.path("mount1/text")).expect("read") == text.as_bytes());
    let refused = cluster.call(&coded);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("update it"), "{refused:?}");
    cluster.update_mount();
    cluster.now(&coded);
    let late = cluster.path("late");
    let mounted = cluster
        .command(&cluster.old.join("cairnctl"), &["dev", "mount", "--mount", late.to_str().expect("UTF-8")])
        .output();
    assert!(!mounted.expect("cairnctl starts").status.success(), "an old client has mounted a cluster with shards");
}

#[test]
fn a_cluster_is_updated_from_0_4_0_while_it_is_used() {
    update_with_shards_and_holds(&Upgraded::start("0.4.0"), "0.4.0");
}

#[test]
fn a_cluster_is_updated_from_0_5_0_while_it_is_used() {
    let cluster = Upgraded::start("0.5.0");
    cluster.put_text_into_trash();
    update_with_shards_and_holds(&cluster, "0.5.0");
    cluster.now(&["trash", "restore", "/removed"]);
    cluster.check_restored_text();
}

#[test]
fn servers_of_0_5_0_show_a_new_client_no_trash() {
    let cluster = Upgraded::start("0.5.0");
    cluster.update("mount1");
    let trash = cluster.path("mount1/.cairn-trash");
    assert_eq!(fs::metadata(&trash).map_err(|error| error.kind()).err(), Some(ErrorKind::NotFound));
    fs::create_dir(&trash).expect("mkdir");
    cluster.now(&["trash", "set", "--keep", "1h", "--yes"]);
}

/// Updates a release that has erasure codes and holds.
fn update_with_shards_and_holds(cluster: &Upgraded, release: &str) {
    cluster.create_coded_directory();
    cluster.write_text("mount1", "before");
    cluster.formerly(&["snapshot", "create", "/", "before"]);
    cluster.formerly(&["snapshot", "hold", "/", "before", "--tag", "audit"]);
    cluster.update_servers(release);

    let refused = cluster.call(&["snapshot", "delete", "/", "before"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("audit"), "{refused:?}");
    cluster.check_text("mount2/.snapshots/before", "before");
    // The older `cairnctl` still administers the cluster.
    cluster.formerly(&["snapshot", "release", "/", "before"]);
    cluster.formerly(&["snapshot", "delete", "/", "before"]);
    for (writer, reader) in [("mount1", "mount2"), ("mount2", "mount1")] {
        cluster.write_text(writer, writer);
        cluster.check_text(reader, writer);
    }
    cluster.check_quota_of_old_mount(ErrorKind::QuotaExceeded);
    cluster.update_mount();
    cluster.check_text("mount1", "before");
}

#[test]
fn an_update_from_0_4_0_is_rolled_back() {
    update_and_roll_back("0.4.0", |_| ());
}

#[test]
fn an_update_from_0_5_0_is_rolled_back() {
    let cluster = update_and_roll_back("0.5.0", Upgraded::put_text_into_trash);
    cluster.formerly(&["trash", "restore", "/removed"]);
    cluster.check_restored_text();
}

/// Calls `change` between an update and its rollback. The feature level has not changed, so the release must read
/// everything that today's programs have stored.
fn update_and_roll_back(release: &str, change: impl FnOnce(&Upgraded)) -> Upgraded {
    let cluster = Upgraded::start(release);
    cluster.formerly(&["dev", "down"]);
    cluster.now(&["dev", "up"]);
    change(&cluster);
    cluster.create_coded_directory();
    cluster.write_text("mount1", "updated");
    for name in ["mount1"].into_iter().chain(CHUNK).chain(METADATA) {
        cluster.stop_when_allowed(name);
        cluster.formerly(&["dev", "up"]);
    }
    METADATA.iter().chain(&CHUNK).for_each(|name| cluster.wait_for_release(name, release));
    cluster.check_text("mount1", "updated");
    cluster.write_text("mount1", "rolled-back");
    cluster
}

#[test]
fn a_chunk_server_of_0_3_0_and_an_erasure_code_exclude_each_other() {
    let (cluster, coded) = (Upgraded::start("0.3.0"), ["class", "set", "--wait", "/", "2+1"]);
    METADATA.iter().chain(&CHUNK[..2]).chain(&["mount1"]).for_each(|name| cluster.update(name));
    cluster.now(&["feature-level", "--raise"]);
    cluster.wait_for_release("chunk3", "0.3.0");
    let text = varied_text();
    write_synced(cluster.path("mount1/text"), &text);
    let refused = cluster.call(&coded);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("chunk3 runs release 0.3.0"), "{refused:?}");
    cluster.update("chunk3");
    cluster.wait_for_release("chunk3", env!("CARGO_PKG_VERSION"));
    cluster.now(&coded);

    // The old server gets an empty disk, because it cannot open one that has shards.
    cluster.stop("chunk3");
    fs::remove_dir_all(cluster.path("cluster/chunk3")).expect("wipe it");
    let log = cluster.path("old-chunk3.log");
    let mut old = Command::new(cluster.old.join("cairn-chunk"));
    old.arg("--config").arg(cluster.path("cluster/config/chunk3.toml"));
    let _old = Running(old.stderr(fs::File::create(&log).expect("a log")).spawn().expect("cairn-chunk starts"));
    wait_until("the refusal", BOUND, || fs::read_to_string(&log).expect("read").contains("uses storage classes"));
    drop_cached_pages(&cluster.path("mount1/text"));
    assert!(fs::read(cluster.path("mount1/text")).expect("read") == text.as_bytes());
}
