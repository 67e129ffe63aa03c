//! Today's programs open and change the data that former releases stored, and have all their flags, configuration keys,
//! JSON fields and metrics. `cluster-tests/released` has a directory for each release.
//!
//! The addresses of a stored cluster are part of its data, so only one test may use each archive.

mod administration;
mod blocks;
mod objects;
mod protection;
mod snapshots;
mod trash;
mod watch;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, program, sync, wait_for, wait_until};
use cairn_cluster_tests::oracle::listing;
use cairn_runtime::telemetry::metric_names;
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

/// Returns the file of this name of each release that has one.
fn files_named(name: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("released");
    let entries = fs::read_dir(folder).expect("the folder of releases").map(|entry| entry.expect("an entry").path());
    let found: Vec<PathBuf> = entries.map(|release| release.join(name)).filter(|file| file.exists()).collect();
    assert!(!found.is_empty(), "there is a release");
    found
}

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
    /// The feature level of its stored clusters.
    feature_level: u64,
}

const RELEASE_0_1_0: Release = Release { commit: "5f01e99", feature_level: 1 };
const RELEASE_0_2_0: Release = Release { commit: "9e65546", feature_level: 5 };
const RELEASE_0_3_0: Release = Release { commit: "a51d6af3", feature_level: 6 };
const RELEASE_0_4_0: Release = Release { commit: "829d8e24", feature_level: 7 };
const RELEASE_0_5_0: Release = Release { commit: "190caac7", feature_level: 8 };
const RELEASE_0_6_0: Release = Release { commit: "28029768", feature_level: 9 };

impl Release {
    fn file(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(self.commit).join(name)
    }

    /// Returns what S3 clients and Kubernetes have kept.
    fn handles(&self) -> Value {
        serde_json::from_str(&fs::read_to_string(self.file("handles.json")).expect("read")).expect("JSON")
    }
}

/// Opens a stored cluster, compares its tree with the stored listing, and calls `inspect`. Then it changes files, raises
/// the feature level, and checks the result after a restart.
fn open_and_change(release: &Release, name: &str, shape: Shape, inspect: impl FnOnce(&DevCluster)) -> DevCluster {
    let cluster = DevCluster::of_archive(&release.file(&format!("{name}.tar.gz")), shape);
    let mount = cluster.mount(1);
    let list = || listing::lines(&mount).expect("the mount can be listed");
    let stored = lines_of(&release.file(&format!("{name}.txt")));
    same("as it was stored", &stored, &list(), |_| false);
    cluster.wait_healthy();
    inspect(&cluster);

    let changed = change(&mount);
    let mut touched: BTreeSet<String> =
        [OVERWRITTEN, APPENDED, REMOVED, RENAMED, "moved", "new"].iter().map(|path| format!("/{path}")).collect();
    touched.extend(FOLDERS.iter().map(|path| format!("/{path}")));
    changed.check("after the changes");
    let after = list();
    same("what was not changed", &stored, &after, |path| touched.contains(path));
    assert!(!mount.join(REMOVED).exists() && !mount.join(RENAMED).exists());
    assert_eq!(feature_level(&cluster, false), release.feature_level, "stored data waits for its administrator");
    if release.feature_level < RELEASE_0_3_0.feature_level {
        cluster.assert_refused(&["du", "/"], "cairnctl feature-level --raise");
    }
    // The stored sessions keep deleted files open, which count as usage. Their clients never return, so they end after
    // 30 s below level 7, but would last for 5 minutes after the raise.
    wait_until("the end of the stored sessions", BOUND, || {
        let sessions = cluster.json(&["session", "list"]);
        sessions.as_array().expect("a list").iter().all(|session| session["checked_in"] == true)
    });
    assert_eq!(feature_level(&cluster, true), NEWEST);

    // The new mount has nothing cached.
    cluster.down();
    cluster.up();
    changed.check("after a restart");
    same("after a restart", &after, &list(), |_| false);
    assert_eq!(feature_level(&cluster, false), NEWEST);
    administration::check_usage(&cluster);
    cluster.wait_healthy();
    cluster
}

/// The cluster's feature level, raised first if wanted.
fn feature_level(cluster: &DevCluster, raise: bool) -> u64 {
    let arguments: &[&str] = if raise { &["feature-level", "--raise"] } else { &["feature-level"] };
    cluster.json(arguments)["feature_level"].as_u64().expect("a number")
}

#[test]
fn one_server_of_0_1_0_is_opened_and_changed() {
    open_and_change(&RELEASE_0_1_0, "one", Shape::of(1), |_| ());
}

#[test]
fn three_servers_of_0_1_0_keep_their_data_fields_and_metrics() {
    open_and_change(&RELEASE_0_1_0, "three", Shape::of(3), |cluster| {
        check_fields_with_locks(cluster, &RELEASE_0_1_0);
        check_metrics(cluster, &RELEASE_0_1_0);
    });
}

#[test]
fn one_server_of_0_2_0_keeps_its_data_and_fields() {
    let cluster = open_and_change(&RELEASE_0_2_0, "one", Shape::of(1), |cluster| {
        cluster.assert_refused(&["snapshot", "create", "/t"], "cairnctl feature-level --raise");
    });
    administration::check_snapshot(&cluster);
    cluster.enable_joining();
    cluster.administer(&["token", "create", "--for", "mount"]);
    cluster.kill9("chunk1");
    check_fields(&cluster, &RELEASE_0_2_0.file("answers-degraded.json"));
}

#[test]
fn three_killed_servers_of_0_2_0_keep_their_data_settings_backup_fields_and_metrics() {
    let cluster = open_and_change(&RELEASE_0_2_0, "three", Shape::of(3), |cluster| {
        administration::check_replayed_log(cluster);
        check_fields_with_locks(cluster, &RELEASE_0_2_0);
        check_metrics(cluster, &RELEASE_0_2_0);
        administration::check_pool(cluster);
        administration::check_grant(cluster);
        administration::check_revocation(cluster);
    });
    administration::check_backup(&cluster, &lines_of(&RELEASE_0_2_0.file("three.txt")));
}

#[test]
fn a_killed_server_of_0_3_0_keeps_its_snapshots_quotas_objects_volumes_fields_and_metrics() {
    let release = &RELEASE_0_3_0;
    let cluster = open_and_change(release, "one", Shape::of(1), |cluster| {
        check_fields_with_locks(cluster, release);
        check_metrics(cluster, release);
        snapshots::check_contents(&cluster.mount(1), release);
    });
    snapshots::check_settings(&cluster);
    use_and_restore(cluster, release, "one.txt", |_, _| ());
}

#[test]
fn killed_servers_of_0_4_0_keep_their_shards_holds_flags_rules_fields_and_metrics() {
    use_coded_cluster(&RELEASE_0_4_0, |_| (), |_, _| ());
}

#[test]
fn killed_servers_of_0_5_0_also_keep_their_trash_and_a_watchers_position() {
    let release = &RELEASE_0_5_0;
    let inspect = |cluster: &DevCluster| {
        trash::check(cluster, &cluster.mount(1), release);
        watch::check_cursor(cluster, release);
    };
    use_coded_cluster(release, inspect, |cluster, mount| trash::check(cluster, mount, release));
}

#[test]
fn killed_servers_of_0_6_0_with_different_applied_indexes_keep_everything() {
    let (release, shape) = (&RELEASE_0_6_0, Shape { replicas: 2, ..Shape::of(3) });
    let cluster = open_and_change(release, "three", shape, |cluster| {
        administration::evict_stored_sessions(cluster);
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

/// Uses everything in the cluster `coded`, which releases have stored since 0.4.0. `inspect` gets the upgraded cluster,
/// and `inspect_restored` gets it with a mount after the restore of its backup.
fn use_coded_cluster(
    release: &Release,
    inspect: impl FnOnce(&DevCluster),
    inspect_restored: impl FnOnce(&DevCluster, &Path),
) {
    let shape = Shape { chunk: 3, replicas: 2, ..Shape::of(1) };
    let cluster = open_and_change(release, "coded", shape, |cluster| {
        administration::evict_stored_sessions(cluster);
        check_fields_with_locks(cluster, release);
        check_metrics(cluster, release);
        blocks::check_encodings(cluster);
    });
    blocks::check_decoding(&cluster, &lines_of(&release.file("coded.txt")));
    snapshots::check_settings(&cluster);
    protection::check_hold(&cluster, "first", "audit");
    protection::check_hold(&cluster, "last", "late");
    protection::check_flags(&cluster.mount(1));
    objects::check_settings(&cluster, &release.handles());
    inspect(&cluster);
    use_and_restore(cluster, release, "coded.txt", |cluster, mount| {
        protection::check_hold(cluster, "first", "audit");
        protection::check_flags(mount);
        inspect_restored(cluster, mount);
    });
}

/// Uses the snapshots, send files, objects and the volume that releases have stored since 0.3.0. Then restores the
/// backup, compares it with the listing `tree`, and passes its mount to `inspect`.
fn use_and_restore(cluster: DevCluster, release: &Release, tree: &str, inspect: impl FnOnce(&DevCluster, &Path)) {
    let handles = release.handles();
    snapshots::check_contents(&cluster.mount(1), release);
    snapshots::check_send_files(&cluster, release);
    objects::check(&cluster, &handles);
    check_fields(&cluster, &release.file("answers-changes.json"));
    let handle = |name: &str| handles[name].as_str().expect("a handle");
    crate::csi::check_stored_volume(cluster, handle("volume"), handle("volume_snapshot"), |cluster| {
        let restored = administration::restore_backup(cluster);
        let found = wait_for("the chunk servers to return", BOUND, || listing::lines(restored.point()).ok());
        same("after the restore", &lines_of(&release.file(tree)), &found, |_| false);
        snapshots::check_contents(restored.point(), release);
        inspect(cluster, restored.point());
    });
}

/// Checks the fields of `answers.json` while one lock is held and another is waited for.
fn check_fields_with_locks(cluster: &DevCluster, release: &Release) {
    let path = cluster.mount(1).join("locked");
    let (holder, waiter) = (File::create(&path).expect("create"), File::create(&path).expect("open"));
    holder.lock().expect("lock");
    std::thread::scope(|scope| {
        scope.spawn(move || waiter.lock().expect("lock"));
        // The closure owns the lock, so that a failed check releases it and the other thread ends.
        let holder = holder;
        check_fields(cluster, &release.file("answers.json"));
        holder.unlock().expect("unlock");
    });
    fs::remove_file(path).expect("unlink");
}

/// The file has an example of each command's output. Every field of it must appear, with a value of the same type.
fn check_fields(cluster: &DevCluster, examples: &Path) {
    let text = fs::read_to_string(examples).expect("examples");
    let examples: serde_json::Map<String, Value> = serde_json::from_str(&text).expect("an object");
    for (command, example) in &examples {
        wait_until(&format!("every field of `cairnctl {command}`"), BOUND, || {
            let output = cluster.output(&Vec::from_iter(command.split(' ')));
            let answer = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
            let missing = missing_fields(example, &answer, "");
            if !missing.is_empty() {
                eprintln!("cairnctl {command}: {missing:?}");
            }
            missing.is_empty()
        });
    }
}

/// Paths of fields that the example has and the answer has not, or with another kind of value.
fn missing_fields(example: &Value, answer: &Value, path: &str) -> Vec<String> {
    match (example, answer) {
        // What nobody knows just now is null, always of a field that exists.
        (Value::Null, _) => Vec::new(),
        (Value::Object(example), Value::Object(answer)) => example
            .iter()
            .flat_map(|(name, value)| match answer.get(name) {
                Some(found) => missing_fields(value, found, &format!("{path}.{name}")),
                None => vec![format!("{path}.{name}")],
            })
            .collect(),
        // Each thing of the example has one that is like it: servers have disks or not.
        (Value::Array(examples), Value::Array(answers)) => examples
            .iter()
            .flat_map(|example| {
                let tries = answers.iter().map(|answer| missing_fields(example, answer, &format!("{path}[]")));
                tries.min_by_key(Vec::len).unwrap_or_else(|| vec![format!("{path}[]")])
            })
            .collect(),
        (example, answer) if std::mem::discriminant(example) == std::mem::discriminant(answer) => Vec::new(),
        _ => vec![format!("{path}: {answer} is not like {example}")],
    }
}

/// `metrics.txt` has every name, with the programs whose endpoints always have it.
fn check_metrics(cluster: &DevCluster, release: &Release) {
    for line in lines_of(&release.file("metrics.txt")) {
        let mut words = line.split(' ');
        let metric = words.next().expect("a name");
        assert!(metric_names::all().any(|name| name == metric), "{metric} is gone");
        for server in words {
            wait_until(&format!("{metric} of {server}"), BOUND, || {
                cluster.metrics(server).lines().any(|series| series.starts_with(metric))
            });
        }
    }
}

/// `commands.txt` has a command line for every flag. A flag that no program ever had is refused when all before it were taken.
#[test]
fn every_command_line_is_taken() {
    const UNKNOWN: &str = "--no-such-flag";
    for file in files_named("commands.txt") {
        for line in lines_of(&file) {
            let mut words = line.split(' ');
            let program = program(words.next().expect("a program"));
            let output = Command::new(program).args(words).arg(UNKNOWN).output().expect("the program starts");
            let said = String::from_utf8_lossy(&output.stderr);
            let refused = said.lines().next().unwrap_or_default();
            assert!(refused.contains("unexpected argument") && refused.contains(UNKNOWN), "{line}: {said}");
        }
    }
}

/// `configuration.toml` has every key.
#[test]
fn every_configuration_key_is_taken() {
    for file in files_named("configuration.toml") {
        let config = cairn_runtime::config::load(&file).expect("the configuration is taken");
        let written: toml::Table = config.to_toml().expect("it can be written").parse().expect("TOML");
        let keys: toml::Table = fs::read_to_string(&file).expect("read").parse().expect("TOML");
        for (key, value) in &keys {
            assert!(written.contains_key(key), "{key} is read and forgotten");
            assert_eq!(written[key].type_str(), value.type_str(), "{key}");
        }
    }
}

#[test]
fn a_field_that_is_missing_is_found() {
    let example = serde_json::json!({"a": 1, "list": [{"x": "y"}, {"z": 1}], "unknown": null});
    let found = |answer| missing_fields(&example, &answer, "");
    assert!(found(serde_json::json!({"a": 2, "list": [{"z": 5}, {"x": "", "new": 1}], "unknown": 1})).is_empty());
    assert_eq!(found(serde_json::json!({"a": "2", "list": [{"z": 5}], "unknown": 1})).len(), 2);
}
