//! Today's programs migrate and change the data that former releases stored, and have all the flags, configuration keys,
//! JSON fields and metrics of the manual. `cluster-tests/released` has a directory for each release, and one for the names.
//!
//! The addresses of a stored cluster are part of its data, so only one test may use each archive.

mod administration;
mod blocks;
mod names;
mod objects;
mod protection;
mod snapshots;
mod trash;
mod watch;
mod way_back;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use cairn_cluster_tests::harness::{DevCluster, Shape, sync, wait_for};
use cairn_cluster_tests::oracle::listing;
use serde_json::Value;

/// Turns a hang into a failure.
const BOUND: Duration = Duration::from_secs(90);

/// Files of the stored tree that the test changes.
const OVERWRITTEN: &str = "t/sizes/9000001";
const APPENDED: &str = "t/sizes/4097";
const REMOVED: &str = "t/many/f2";
const RENAMED: &str = "t/many/renamed";
/// What else these changes touch: their folders.
const FOLDERS: &[&str] = &["", "t/sizes", "t/many"];

fn lines_of(path: &Path) -> Vec<String> {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).map(str::to_owned).collect()
}

fn same(when: &str, expected: &[String], found: &[String], ignored: impl Fn(&str) -> bool) {
    let differences = listing::differences(expected, found, ignored);
    let shown = differences[..differences.len().min(20)].join("\n");
    assert!(differences.is_empty(), "{when}: {} lines differ\n{shown}", differences.len());
}

/// The bytes of what [`change`] touched, as they must be.
struct Changed(Vec<(PathBuf, Vec<u8>)>);

impl Changed {
    fn check(&self, when: &str) {
        for (path, bytes) in &self.0 {
            assert!(fs::read(path).expect("read") == *bytes, "{when}: {} has other bytes", path.display());
        }
    }
}

fn change(mount: &Path) -> Changed {
    let mut all = Vec::new();

    let path = mount.join(OVERWRITTEN);
    let mut bytes = fs::read(&path).expect("read");
    let new: Vec<u8> = (0..1_500_000_u32).map(|at| (at / 3) as u8).collect();
    File::options().write(true).open(&path).expect("open").write_all_at(&new, 3_999_999).expect("write");
    bytes[3_999_999..][..new.len()].copy_from_slice(&new);
    all.push((path, bytes));

    let path = mount.join(APPENDED);
    let mut bytes = fs::read(&path).expect("read");
    File::options().append(true).open(&path).expect("open").write_all(b"more").expect("append");
    bytes.extend(b"more");
    all.push((path, bytes));

    let bytes = fs::read(mount.join(RENAMED)).expect("read");
    fs::rename(mount.join(RENAMED), mount.join("moved")).expect("rename");
    all.push((mount.join("moved"), bytes));

    fs::remove_file(mount.join(REMOVED)).expect("unlink");
    fs::write(mount.join("new"), &new).expect("write");
    all.push((mount.join("new"), new));
    sync(mount);
    Changed(all)
}

/// The newest feature level of these programs.
const NEWEST: u64 = 10;

struct Release {
    commit: &'static str,
}

const RELEASE_0_1_0: Release = Release { commit: "5f01e99" };
const RELEASE_0_2_0: Release = Release { commit: "9e65546" };
const RELEASE_0_3_0: Release = Release { commit: "a51d6af3" };
const RELEASE_0_4_0: Release = Release { commit: "829d8e24" };
const RELEASE_0_5_0: Release = Release { commit: "190caac7" };
const RELEASE_0_6_0: Release = Release { commit: "28029768" };

impl Release {
    fn file(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(self.commit).join(name)
    }

    /// Returns what S3 clients and Kubernetes have kept.
    fn handles(&self) -> Value {
        serde_json::from_str(&fs::read_to_string(self.file("handles.json")).expect("read")).expect("JSON")
    }
}

/// Opens a stored cluster, compares its tree with the stored listing, and calls `inspect`. Then it changes files, and
/// checks the result after a restart.
fn open_and_change(release: &Release, name: &str, shape: Shape, inspect: impl FnOnce(&DevCluster)) -> DevCluster {
    let begun_s = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let cluster = DevCluster::of_archive(&release.file(&format!("{name}.tar.gz")), shape);
    let mount = cluster.mount(1);
    let list = || listing::lines(&mount).expect("the mount can be listed");
    let stored = lines_of(&release.file(&format!("{name}.txt")));
    same("as it was stored", &stored, &list(), |_| false);
    cluster.wait_healthy();
    assert_eq!(cluster.json(&["feature-level"])["feature_level"], NEWEST);
    let sessions = cluster.json(&["session", "list"]);
    let is_new = |session: &Value| session["opened_s"].as_u64() >= Some(begun_s);
    assert!(sessions.as_array().expect("a list").iter().all(is_new), "a stored session remains: {sessions}");
    let report = cluster.json(&["fsck"]);
    assert_eq!(report["sound"], true, "{report}");
    way_back::check_open(&cluster);
    inspect(&cluster);

    let changed = change(&mount);
    let mut touched: BTreeSet<String> =
        [OVERWRITTEN, APPENDED, REMOVED, RENAMED, "moved", "new"].iter().map(|path| format!("/{path}")).collect();
    touched.extend(FOLDERS.iter().map(|path| format!("/{path}")));
    changed.check("after the changes");
    let after = list();
    same("what was not changed", &stored, &after, |path| touched.contains(path));
    assert!(!mount.join(REMOVED).exists() && !mount.join(RENAMED).exists());
    way_back::wait_until_closed(&cluster);

    // The new mount has nothing cached.
    cluster.down();
    way_back::check_refusal(&cluster);
    cluster.up();
    changed.check("after a restart");
    same("after a restart", &after, &list(), |_| false);
    assert_eq!(cluster.json(&["feature-level", "--raise"])["feature_level"], NEWEST);
    administration::check_usage(&cluster);
    cluster.wait_healthy();
    cluster
}

#[test]
fn one_server_of_0_1_0_is_opened_and_changed() {
    open_and_change(&RELEASE_0_1_0, "one", Shape::of(1), |_| ());
}

#[test]
fn three_servers_of_0_1_0_are_opened_and_changed() {
    open_and_change(&RELEASE_0_1_0, "three", Shape::of(3), |_| ());
}

#[test]
fn one_server_of_0_2_0_keeps_its_data_and_its_machines() {
    let cluster = open_and_change(&RELEASE_0_2_0, "one", Shape::of(1), |_| ());
    administration::check_snapshot(&cluster);
    administration::check_key_records(&cluster);
    cluster.administer(&["token", "create", "--for", "mount"]);
    cluster.kill9("chunk1");
    names::check_fields(&cluster, "answers-degraded.json");
}

#[test]
fn three_killed_servers_of_0_2_0_keep_their_data_settings_and_backup() {
    let cluster = open_and_change(&RELEASE_0_2_0, "three", Shape::of(3), administration::check_replayed_log);
    administration::check_pool(&cluster);
    administration::check_grant(&cluster);
    administration::check_revocation(&cluster);
    administration::check_backup(&cluster, &lines_of(&RELEASE_0_2_0.file("three.txt")));
}

#[test]
fn a_killed_server_of_0_3_0_keeps_its_snapshots_quotas_objects_and_volumes() {
    let release = &RELEASE_0_3_0;
    let cluster = open_and_change(release, "one", Shape::of(1), |_| ());
    snapshots::check_settings(&cluster);
    use_contents(&cluster, release);
    use_volume_and_restore(cluster, release, "one.txt", |_, _| ());
}

#[test]
fn killed_servers_of_0_4_0_keep_their_shards_holds_flags_and_rules() {
    let cluster = use_coded_cluster(&RELEASE_0_4_0, |_| ());
    use_contents(&cluster, &RELEASE_0_4_0);
    use_volume_and_restore(cluster, &RELEASE_0_4_0, "coded.txt", check_protection);
}

#[test]
fn killed_servers_of_0_5_0_also_keep_their_trash_and_a_watchers_position_and_show_all_names() {
    let release = &RELEASE_0_5_0;
    let cluster = use_coded_cluster(release, |cluster| {
        names::check_fields_with_locks(cluster);
        names::check_metrics(cluster);
    });
    trash::check(&cluster, &cluster.mount(1), release);
    watch::check_cursor(&cluster, release);
    use_contents(&cluster, release);
    names::check_fields(&cluster, "answers-changes.json");
    use_volume_and_restore(cluster, release, "coded.txt", |cluster, mount| {
        check_protection(cluster, mount);
        trash::check(cluster, mount, release);
    });
}

#[test]
fn killed_servers_of_0_6_0_with_different_applied_indexes_roll_back_and_keep_everything() {
    let (release, shape) = (&RELEASE_0_6_0, Shape { replicas: 2, ..Shape::of(3) });
    let cluster = open_and_change(release, "three", shape, |cluster| {
        way_back::roll_back_and_upgrade_again(cluster);
        administration::check_replayed_log(cluster);
    });
    let (mount, stored, handles) = (cluster.mount(1), lines_of(&release.file("three.txt")), release.handles());
    blocks::check_decoding(&cluster, &stored);
    snapshots::check_settings(&cluster);
    snapshots::check_contents(&mount, release);
    snapshots::check_send_files(&cluster, release);
    protection::check_hold(&cluster, "last", "late");
    protection::check_flags(&mount);
    objects::check_settings(&cluster, &handles);
    objects::check(&cluster, &handles);
    assert_eq!(fs::read(mount.join(".cairn-trash/removed/private/small")).expect("read"), b"small\n");
    trash::check(&cluster, &mount, release);
    watch::check_cursor(&cluster, release);

    let restored = administration::restore_backup(&cluster);
    let found = wait_for("the chunk servers to return", BOUND, || listing::lines(restored.point()).ok());
    same("after the restore", &stored, &found, |path| path == "/" || path.starts_with("/late"));
    snapshots::check_contents(restored.point(), release);
    protection::check_hold(&cluster, "first", "audit");
    trash::check(&cluster, restored.point(), release);
}

/// Opens and changes the cluster `coded`, which releases have stored since 0.4.0, and checks its blocks and settings.
fn use_coded_cluster(release: &Release, inspect: impl FnOnce(&DevCluster)) -> DevCluster {
    let shape = Shape { chunk: 3, replicas: 2, ..Shape::of(1) };
    let cluster = open_and_change(release, "coded", shape, |cluster| {
        inspect(cluster);
        blocks::check_encodings(cluster);
    });
    blocks::check_decoding(&cluster, &lines_of(&release.file("coded.txt")));
    snapshots::check_settings(&cluster);
    check_protection(&cluster, &cluster.mount(1));
    protection::check_hold(&cluster, "last", "late");
    objects::check_settings(&cluster, &release.handles());
    cluster
}

/// Checks what protects files in both the cluster `coded` and its backup.
fn check_protection(cluster: &DevCluster, mount: &Path) {
    protection::check_hold(cluster, "first", "audit");
    protection::check_flags(mount);
}

/// Uses the snapshots, send files and objects that releases have stored since 0.3.0.
fn use_contents(cluster: &DevCluster, release: &Release) {
    snapshots::check_contents(&cluster.mount(1), release);
    snapshots::check_send_files(cluster, release);
    objects::check(cluster, &release.handles());
}

/// Uses the stored volume. Then restores the backup, compares it with the listing `tree`, and passes its mount to
/// `inspect`.
fn use_volume_and_restore(
    cluster: DevCluster,
    release: &Release,
    tree: &str,
    inspect: impl FnOnce(&DevCluster, &Path),
) {
    let handles = release.handles();
    let handle = |name: &str| handles[name].as_str().expect("a handle");
    crate::csi::check_stored_volume(cluster, handle("volume"), handle("volume_snapshot"), |cluster| {
        let restored = administration::restore_backup(cluster);
        let found = wait_for("the chunk servers to return", BOUND, || listing::lines(restored.point()).ok());
        same("after the restore", &lines_of(&release.file(tree)), &found, |_| false);
        snapshots::check_contents(restored.point(), release);
        inspect(cluster, restored.point());
    });
}
