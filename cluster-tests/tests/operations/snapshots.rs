//! An administrator creates, lists, schedules and deletes snapshots, and a user recovers files from them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Shape, cairnctl, program, run, said, shell, sync, wait_for, wait_until,
};
use serde_json::{Value, json};

/// Turns a hang into a failure.
const BOUND: Duration = Duration::from_secs(120);
/// A file of this size is too large to be stored in the metadata, and is written with one request as one block.
const FILE_BYTES: usize = 20_000;

/// Returns the names of a directory's scheduled or manual snapshots, oldest first.
fn names(cluster: &DevCluster, directory: &str, scheduled: bool) -> Vec<String> {
    let listed = cluster.json(&["snapshot", "list", directory]);
    let all = listed[0]["snapshots"].as_array().expect("snapshots").iter();
    all.filter(|one| one["scheduled"] == scheduled)
        .map(|one| one["name"].as_str().expect("a name").to_owned())
        .collect()
}

/// Reads a file of a snapshot, which a client may notice up to a second late.
fn read_when_visible(path: &Path) -> Vec<u8> {
    wait_for(&path.display().to_string(), BOUND, || fs::read(path).ok())
}

fn check_bad_input(cluster: &DevCluster) {
    for (arguments, reason) in [
        ("create /home first", "already has a snapshot named"),
        ("create /home a/b", "cannot be the name of a snapshot"),
        ("create /home/thesis", "is not a directory"),
        ("create /missing", "did not create a snapshot"),
        ("list /missing", "did not list snapshots"),
        ("delete /home other", "`cairnctl snapshot list`"),
        ("delete --id 999999999", "there is no snapshot with the ID 999999999"),
        ("schedule /home --every 10 --daily 1", "such as 10m"),
        ("schedule /home --every 10m", "--keep-last"),
        ("schedule /home --daily 1", "give its interval with --every"),
        ("schedule /home --every 10m --daily 1001", "lower the total to 1000"),
        ("create /home receiving-start", "is reserved for the temporary snapshots of transfers"),
        ("hold /home other", "there is no snapshot \"other\" of /home"),
        ("release /home first", "no hold matches"),
        ("release --holder nobody", "no hold matches"),
    ] {
        cluster.assert_refused(&Vec::from_iter(["snapshot"].into_iter().chain(arguments.split(' '))), reason);
    }
}

#[test]
fn files_are_recovered_from_snapshots_also_after_a_restore_of_the_metadata() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (home, contents) = (cluster.mount(1).join("home"), vec![7; FILE_BYTES]);
    cluster.assert_prints(&["snapshot", "list"], "there are no snapshots");
    assert!(!cluster.administer(&["status"]).lines().any(|line| line.starts_with("snapshots")));

    // A manual snapshot includes changes that the client has only buffered.
    fs::create_dir(&home).expect("mkdir");
    sync(&home);
    fs::write(home.join("thesis"), &contents).expect("write");
    cluster.assert_prints(&["snapshot", "create", "/home", "first"], "created snapshot first (ID ");
    check_bad_input(&cluster);
    fs::remove_file(home.join("thesis")).expect("unlink");
    let second = cluster.json(&["snapshot", "create", "/home"]);
    let name = second["name"].as_str().expect("a name");
    assert_eq!(name.replace(|c: char| c.is_ascii_digit(), "0"), "0000-00-00_000000");
    assert_eq!(names(&cluster, "/home", false), ["first", name]);
    cluster.assert_prints(&["snapshot", "list"], "/home: 2 snapshots, ");
    cluster.assert_prints(&["status"], "\nsnapshots 2 of 1 directory, ");

    let old = home.join(".snapshots/first/thesis");
    assert!(read_when_visible(&old) == contents);
    run(Command::new("cp").arg("-a").arg(&old).arg(home.join("recovered")));
    assert!(fs::read(home.join("recovered")).expect("read") == contents);
    fs::remove_file(home.join("recovered")).expect("unlink");
    sync(&home);

    let backup = cluster.outside().join("metadata");
    cluster.administer(&["snapshot", "schedule", "/home", "--every", "1w", "--monthly", "3"]);
    assert_eq!(cluster.json(&["snapshot", "hold", "/home", "first", "--tag", "audit"])["holds"], 1);
    cluster.administer(&["meta", "backup", backup.to_str().expect("UTF-8")]);
    cluster.assert_prints(&["snapshot", "list", "/home"], "first  (held)\n");
    cluster.assert_refused(&["snapshot", "delete", "/home", "first"], "with the tag \"audit\"");
    cluster.assert_refused(&["snapshot", "release", "/home", "first", "--tag", "other"], "no hold matches");
    let holds = cluster.json(&["snapshot", "holds", "/home"]);
    assert!(holds[0]["path"] == "/home" && holds[0]["snapshot"] == "first" && holds[0]["session"].is_null(), "{holds}");
    assert_eq!(cluster.json(&["snapshot", "release", "/home", "first"]), holds);
    cluster.assert_prints(&["snapshot", "delete", "/home", "first"], "deleted snapshot first");
    assert_eq!(cluster.json(&["snapshot", "delete", "/home", name]), second);
    assert!(names(&cluster, "/home", false).is_empty());

    cluster.lose_metadata();
    cluster.restore_metadata(&backup);
    wait_for("the restored server to lead", BOUND, || cluster.try_status()?.leader);
    assert_eq!(names(&cluster, "/home", false), ["first", name]);
    cluster.assert_prints(&["snapshot", "list", "/home"], "schedule: every 1w, keeping 3 monthly");
    assert_eq!(cluster.json(&["snapshot", "holds"]), holds);
    // A new client has nothing cached.
    let mount = OwnMount::with_flags(&cluster, "restored", &[]);
    assert!(read_when_visible(&mount.point().join("home/.snapshots/first/thesis")) == contents);
}

#[test]
fn deleting_the_snapshot_of_a_removed_directory_returns_its_space_although_the_leader_dies() {
    const FILES: u8 = 5;
    let cluster = DevCluster::start();
    cluster.switch_defragmentation_off();
    let (mount, project) = (cluster.mount(1), cluster.mount(1).join("project"));
    let wait_for_blocks = |blocks: u8| {
        let has_them = || cluster.try_status().is_some_and(|status| status.blocks() == 3 * u64::from(blocks));
        wait_until(&format!("three replicas of {blocks} blocks"), BOUND, has_them);
    };
    fs::write(mount.join("kept"), [u8::MAX; FILE_BYTES]).expect("write");
    fs::create_dir(&project).expect("mkdir");
    (0..FILES).for_each(|file| fs::write(project.join(file.to_string()), [file + 1; FILE_BYTES]).expect("write"));
    // The old versions of these files take several commands to release.
    (0..500).for_each(|file| fs::write(project.join(format!("small{file}")), "text").expect("write"));
    sync(&mount);
    let id = cluster.json(&["snapshot", "create", "/project", "last"])["id"].to_string();
    cluster.assert_prints(&["replicas", "list"], "snapshots keep");
    fs::remove_dir_all(&project).expect("rm -r");
    sync(&mount);

    let listed = wait_for("the snapshot to retain the removed files", BOUND, || {
        let listed = cluster.json(&["snapshot", "list"])[0].clone();
        let has_all = listed["retained_bytes"].as_u64()? >= u64::from(FILES) * FILE_BYTES as u64;
        (has_all && listed["path"].is_null()).then_some(listed)
    });
    assert_eq!(listed["snapshots"][0]["name"], "last");
    cluster.assert_prints(&["snapshot", "list"], &format!("removed directory {}: 1 snapshot, ", listed["inode"]));
    wait_for_blocks(FILES + 1);

    cluster.administer(&["snapshot", "hold", "--id", &id]);
    cluster.assert_refused(&["snapshot", "delete", "--id", &id], &format!("`cairnctl snapshot release --id {id}`"));
    cluster.assert_prints(&["snapshot", "release", "--id", &id], " of removed directory ");

    let leader = cluster.leader();
    cluster.administer(&["snapshot", "delete", "--id", &id]);
    cluster.kill9(&leader);
    let nothing = json!({
        "count": 0, "directories": 0, "schedules": 0, "retained_records": 0, "retained_bytes": 0, "releasing": false,
    });
    wait_for("the new leader to release all old versions", BOUND, || {
        (cluster.try_json(&["status"])?["snapshots"] == nothing).then_some(())
    });
    cluster.prepare_start(&leader).go();
    wait_for_blocks(1);
    assert_eq!(cluster.json(&["snapshot", "list"]), json!([]));
    assert!(fs::read(cluster.add_mount().join("kept")).expect("read") == [u8::MAX; FILE_BYTES]);
}

#[test]
fn a_schedule_follows_changes_and_deletes_only_its_own_snapshots() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mount = cluster.mount(1);
    ["home", "busy"].iter().for_each(|name| fs::create_dir(mount.join(name)).expect("mkdir"));
    sync(&mount);
    cluster.administer(&["snapshot", "create", "/home", "manual"]);
    for directory in ["/home", "/busy"] {
        let arguments = ["snapshot", "schedule", directory, "--every", "1s", "--keep-last", "2"];
        cluster.assert_prints(&arguments, "every 1s, keeping 2 newest");
    }
    // Changes a directory with a single operation, and returns the first scheduled snapshot that shows the change.
    let change = |directory: &str, round: u32| {
        let path = mount.join(directory);
        fs::create_dir(path.join(round.to_string())).expect("mkdir");
        sync(&path);
        wait_for("a snapshot of the change", BOUND, || {
            let newest = names(&cluster, &format!("/{directory}"), true).pop()?;
            path.join(".snapshots").join(&newest).join(round.to_string()).exists().then_some(newest)
        })
    };
    let created = [0, 1, 2].map(|round| change("home", round));
    wait_until("the oldest snapshots to expire", BOUND, || names(&cluster, "/home", true) == created[1..]);

    // Each snapshot of the other directory proves that another interval has begun.
    let others = [0, 1, 2].map(|round| change("busy", round));
    assert!(others[0] < others[1] && others[1] < others[2], "{others:?}");
    assert_eq!(names(&cluster, "/home", true), created[1..]);
    assert_eq!(names(&cluster, "/home", false), ["manual"]);

    let fewer = ["snapshot", "schedule", "/home", "--every", "1s", "--keep-last", "1", "--dry-run"];
    cluster.assert_prints(&fewer, "would delete 1 scheduled snapshot of");
    let line =
        format!("{} {} --data {}", program("cairnctl").display(), fewer[..7].join(" "), cluster.data().display());
    let (code, text) = said(&mut shell(&mount, &format!("echo n | script -qec '{line}' /dev/null")));
    assert!(code != 0 && text.contains("keeping 2 newest") && text.contains("nothing was changed"), "{text}");
    cluster.assert_refused(&fewer[..7], "add --yes");
    cluster.administer(&["snapshot", "hold", "/home", &created[1], "--tag", "kept"]);
    cluster.assert_prints(&fewer, "would delete 0 scheduled snapshots");
    cluster.administer(&["snapshot", "release", "/home", &created[1]]);
    assert_eq!(cluster.json(&["snapshot", "list", "/home"])[0]["schedule"]["keep_last"], 2);

    cluster.administer(&["snapshot", "schedule", "/home", "--off"]);
    assert_eq!(cluster.json(&["snapshot", "list", "/home"])[0]["schedule"], Value::Null);
    cluster.assert_refused(&fewer[..7], "delete 1 scheduled snapshot");

    // An omitted option keeps its value, and only a shorter retention needs consent.
    let busy =
        |options: &'static str| Vec::from_iter(["snapshot", "schedule", "/busy"].into_iter().chain(options.split(' ')));
    for _ in 0..2 {
        cluster.assert_prints(&busy("--daily 3"), "every 1s, keeping 2 newest, 3 daily");
    }
    cluster.assert_refused(&busy("--daily 0"), "add --yes");
    cluster.assert_prints(&busy("--keep-last 0 --yes"), "every 1s, keeping 3 daily");
    assert_eq!(names(&cluster, "/home", true), created[1..]);
    let totals = &cluster.json(&["status"])["snapshots"];
    assert!(totals["directories"] == 2 && totals["schedules"] == 1, "{totals}");
}

#[test]
fn a_manager_uses_the_snapshot_commands_with_its_client_certificate() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    fs::create_dir_all(cluster.mount(1).join("tenant/a/b")).expect("mkdir");
    sync(cluster.mount(1));
    let (manager, reader) = (cluster.issue("manager"), cluster.issue("reader"));
    cluster.administer(&["grant", "add", "--unused", "manager", "--folder", "/tenant", "--manage"]);
    cluster.administer(&["grant", "add", "--unused", "reader", "--folder", "/tenant", "--read-only"]);
    cluster.administer(&["snapshot", "create", "/tenant/a/b", "administrator"]);
    let check = |config: &Path, line: &str, succeeds: bool, part: &str| {
        let (code, text) = said(cairnctl(&Vec::from_iter(line.split(' '))).arg("--config").arg(config));
        assert!((code == 0) == succeeds && text.contains(part), "{line}: {text}");
    };
    for (config, line, succeeds, part) in [
        (&manager, "snapshot create /a/b own", true, "created snapshot own (ID "),
        (&manager, "snapshot create /a/b own", false, "already has a snapshot named"),
        (&manager, "snapshot create / top", false, "only below its granted directory"),
        (&manager, "snapshot create /tenant/a other", false, "paths start at the client's root"),
        (&manager, "snapshot list", true, "/a/b: 1 snapshot\n"),
        (&manager, "snapshot list /a/b", true, "/a/b: 2 snapshots\n"),
        (&manager, "snapshot delete /a/b administrator", false, "ask an administrator"),
        (&reader, "snapshot create /a/b other", false, "only read access"),
        (&reader, "snapshot hold /a/b own --tag copy", true, "is held"),
        (&reader, "snapshot holds", true, " of /a/b, by reader since "),
        (&manager, "snapshot holds /a/b", true, "there are no holds"),
        (&manager, "snapshot release /a/b own", false, "no hold matches"),
        (&manager, "snapshot delete /a/b own", false, "is held by reader with the tag \"copy\""),
        (&manager, "snapshot schedule /a --off", false, "this command needs an administrator's"),
        (&manager, "status", false, "this command needs an administrator's"),
        (&manager, "quota list", false, "this command needs an administrator's"),
    ] {
        check(config, line, succeeds, part);
    }
    fs::create_dir(cluster.mount(1).join("elsewhere")).expect("mkdir");
    sync(cluster.mount(1));
    cluster.administer(&["grant", "add", "reader", "--folder", "/elsewhere", "--read-only"]);
    check(&reader, "snapshot holds", true, " (removed, or outside the grant), by reader since ");
    cluster.assert_prints(&["snapshot", "release", "--holder", "reader"], " of /tenant/a/b, by reader since ");
    check(&manager, "snapshot delete /a/b own", true, "deleted snapshot own");
    assert_eq!(names(&cluster, "/tenant/a/b", false), ["administrator"]);
}
