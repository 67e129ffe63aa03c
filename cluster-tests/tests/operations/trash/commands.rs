//! What `cairnctl trash` does and prints.

use std::fs;

use cairn_cluster_tests::harness::{
    DevCluster, Shape, cairnctl, names, open, program, require_sqlite, run, said, shell, sync, wait_until,
};
use serde_json::{Value, json};

use super::support::{BOUND, contents, remove_synced, settle, summary, with_trash};
use crate::snapshot_copies::trees::populate;

fn listed(cluster: &DevCluster, path: &str) -> Vec<Value> {
    cluster.json(&["trash", "list", path]).as_array().expect("a list").clone()
}

#[test]
fn a_removed_tree_is_listed_restored_and_purged() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.assert_prints(&["status"], "\ntrash     off");
    cluster.assert_prints(&["trash", "list"], "it is off");
    assert_eq!(cluster.json(&["trash", "set", "--keep", "2 days"])["keep_s"], 172_800);
    let (mount, tree) = (cluster.mount(1), cluster.mount(1).join("tree"));
    populate(&tree);
    let (before, entries) = (contents(&tree), run(&mut shell(&tree, "find .")).lines().count());
    // A user does not sync the removal before asking for the files.
    fs::remove_dir_all(&tree).expect("rm -r");

    let list = listed(&cluster, "/tree");
    assert!(list.len() == 1 && list[0]["path"] == "/tree" && list[0]["entries"] == entries, "{entries}: {list:?}");
    cluster.assert_prints(&["trash", "list", "--since", "1H"], " MiB  /tree/\n");
    assert_eq!(summary(&cluster)["entries"], entries);
    cluster
        .assert_prints(&["trash", "restore", "/tree", "--dry-run"], &format!("would restore /tree: {entries} entries"));
    cluster.assert_refused(
        &["trash", "restore", "/tree", "--to", cluster.outside().join("new").to_str().expect("UTF-8")],
        "--to needs a directory in Cairn",
    );
    cluster.assert_refused(&["trash", "restore", "--id", "9999"], "--id 9999");
    cluster.assert_refused(&["trash", "restore", "/tree/odd\\xff"], "by its --id");
    assert!(names(&mount).is_empty(), "a dry run has created {:?}", names(&mount));

    let printed = run(cluster.command(&["trash", "restore", "tree"]).current_dir(&mount));
    assert!(printed.starts_with(&format!("restored /tree: {entries} entries")), "{printed}");
    cluster.assert_prints(&["trash", "restore", "/tree"], "restored nothing");
    cluster.administer(&["trash", "restore", "--id", &list[0]["id"].to_string(), "--to", "/copy"]);
    assert_eq!(names(&mount), ["copy", "tree"]);

    // A removed file exists until its client has released it, and a purge would report that.
    settle(&cluster, &mount);
    assert_eq!(cluster.json(&["trash", "purge", "/", "--dry-run"])["entries"], entries);
    assert_eq!(cluster.output(&["trash", "purge", "/tree/linked"]).status.code(), Some(4), "it has another name");
    assert_eq!(cluster.json(&["trash", "purge", "/tree"])["remaining_files"], 0);
    cluster.assert_prints(&["trash", "list"], "holds no removals");
    cluster.assert_refused(&["trash", "purge", "/tree"], "nothing matches");
    cluster.assert_refused(&["trash", "restore", "/tree"], "cannot restore");
    for copy in [tree, mount.join("copy")] {
        assert!(contents(&copy) == before, "{copy:?} differs:\n{}", run(&mut shell(&copy, "ls -lRn --full-time")));
    }
}

#[test]
fn a_restore_that_lacks_something_exits_with_4() {
    let cluster = with_trash(Shape::of(1));
    let mount = cluster.mount(1);
    run(&mut shell(&mount, "echo old >taken; echo first >log; sync ."));
    let writer = open(&mount.join("log"));
    std::io::Write::write_all(&mut &writer, b"later").expect("write");
    writer.sync_all().expect("fsync");
    run(&mut shell(&mount, "rm taken log; echo newer >taken"));
    sync(&mount);
    drop(writer);
    settle(&cluster, &mount);
    for (path, warning, line) in [
        ("/taken", "NOT RESTORED", "\n  cairnctl trash restore //taken --id "),
        ("/log", "POSSIBLY INCOMPLETE", "\n  /log\n"),
    ] {
        let (code, text) = said(&mut cluster.command(&["trash", "restore", path]));
        assert!(code == 4 && text.matches(warning).count() == 1 && text.contains(line), "{code}: {text}");
    }
    let again = cluster.try_json(&["trash", "restore", "/log"]).expect("a result");
    assert!(again["complete"] == false && again["possibly_incomplete"] == json!(["/log"]), "{again}");
    cluster.administer(&["trash", "restore", "/taken", "--to", "/aside"]);
    assert_eq!(run(&mut shell(&mount, "cat taken aside/taken")), "newer\nold\n");

    // A purge through this client would not find the entries of its root.
    let confined = cluster.issue("confined");
    cluster.administer(&["grant", "add", "--unused", "confined", "--folder", "/aside"]);
    cluster
        .assert_refused(&["trash", "purge", "/", "--client-config", confined.to_str().expect("UTF-8")], "is confined");
}

/// Commits the numbers among its arguments in WAL mode, and prints how many rows there are.
const INSERT: &str = "
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.execute('pragma journal_mode=wal')
database.execute('create table if not exists numbers (number)')
database.executemany('insert into numbers values (?)', [(number,) for number in sys.argv[2:]])
print(database.execute('select count(*) from numbers').fetchone()[0])
database.close()
";

#[test]
fn a_restore_spares_a_live_database_and_prints_commands_for_the_rest() {
    require_sqlite();
    let cluster = with_trash(Shape::of(1));
    let mount = cluster.mount(1);
    let insert =
        |arguments: &str| run(shell(&mount, &format!(r#"python3 -c "$INSERT" {arguments}"#)).env("INSERT", INSERT));
    run(&mut shell(&mount, "mkdir app; echo notes >app/notes; echo old >app/saved; sync ."));
    insert("other.db 1 2 3");
    insert("app/app.db 1");
    settle(&cluster, &mount);
    run(&mut shell(&mount, "cp other.db app/app.db; sed -i s/old/new/ app/saved; sync ."));
    settle(&cluster, &mount);
    run(&mut shell(&mount, "rm app/notes; touch app/index.lock; rm app/index.lock; sync app"));

    let (code, text) = said(&mut cluster.command(&["trash", "restore", "/app"]));
    assert!(code == 0 && text.contains("//app/app.db-wal --id") && text.contains("//app/index.lock --id"), "{text}");
    assert_eq!(names(&mount.join("app")), ["app.db", "notes", "saved"]);
    assert_eq!(insert("app/app.db").trim(), "3");
    let command = text.lines().find(|line| line.contains("//app/saved --id")).expect("the replaced file is listed");
    let (code, text) = said(&mut cairnctl(&Vec::from_iter(command.split_whitespace().skip(1))));
    assert!(code == 0 && !text.contains("warning"), "{command}: {text}");
    assert_eq!(run(&mut shell(&mount, "cat app/saved app/restored-*/saved")), "new\nold\n");
}

#[test]
fn a_restore_and_a_purge_say_where_the_data_is() {
    let cluster = with_trash(Shape::of(1));
    let mount = cluster.mount(1);
    run(&mut shell(&mount, "mkdir keys other; sync ."));
    cluster.administer(&["snapshot", "create", "/keys", "before"]);
    run(&mut shell(&mount, "echo one >keys/key; mv keys/key keys/key~; echo two >keys/key; sync ."));
    cluster.administer(&["snapshot", "create", "/keys", "during"]);
    cluster.administer(&["snapshot", "create", "/other", "elsewhere"]);
    run(&mut shell(&mount, "rm keys/key~ keys/key"));
    settle(&cluster, &mount);
    cluster.administer(&["snapshot", "create", "/keys", "after"]);

    cluster.assert_refused(&["trash", "restore", "/keys/key", "--to", "/tmp"], "it is a directory of this machine");
    for destination in ["//tmp", "/no-local-directory"] {
        cluster.administer(&["trash", "restore", "/keys/key", "--to", destination, "--dry-run"]);
    }
    assert_eq!(cluster.json(&["trash", "purge", "/keys/key", "--dry-run"])["backups"], 0);
    cluster.administer(&["meta", "backup", cluster.outside().join("backup").to_str().expect("UTF-8")]);
    let text = cluster.administer(&["trash", "purge", "/keys/key"]);
    for part in ["1 other entry, including /keys/key~;", "them: /keys/.snapshots/during\n", "in 1 metadata backup;"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn excluded_directories_and_the_work_of_a_rollback_leave_no_entries() {
    let cluster = with_trash(Shape::of(1));
    let mount = cluster.mount(1);
    run(&mut shell(&mount, "mkdir -p scratch/a scratch/b site; touch scratch/a/file site/old; sync ."));
    cluster.assert_refused(&["trash", "exclude", "/scratch"], "add --yes");
    cluster.administer(&["trash", "exclude", "/scratch", "--yes"]);
    cluster.assert_prints(&["trash", "exclude", "/scratch"], "removals below /scratch are final");
    assert_eq!(cluster.json(&["trash", "exclude"])[0]["path"], "/scratch");
    remove_synced(&mount.join("scratch/a"));
    cluster.assert_prints(&["trash", "list", "/scratch/a"], "is excluded");
    cluster.administer(&["snapshot", "create", "/site", "first"]);
    run(&mut shell(&mount, "mv site/old site/new"));
    cluster.administer(&["snapshot", "rollback", "/site", "first"]);
    assert_eq!(summary(&cluster)["entries"], 0, "{:?}", listed(&cluster, "/"));

    assert_eq!(cluster.json(&["trash", "exclude", "/scratch", "--remove"]), json!([]));
    remove_synced(&mount.join("scratch/b"));
    assert_eq!(summary(&cluster)["entries"], 1);
    cluster.assert_prints(&["trash", "set", "--keep", "off", "--dry-run"], "would destroy the whole trash: 1 entry");
    let line = format!("{} trash set --keep off --data {}", program("cairnctl").display(), cluster.data().display());
    let (code, text) = said(&mut shell(&mount, &format!("echo n | script -qec '{line}' /dev/null")));
    assert!(code != 0 && text.contains("nothing was changed"), "{text}");
    assert_eq!(summary(&cluster)["keep_s"], 86_400);
    cluster.assert_prints(&["trash", "set", "--keep", "off", "--yes"], "the trash is off");
    cluster.assert_prints(&["trash", "set", "--keep", "off"], "the trash is off");
    wait_until("an empty trash", BOUND, || summary(&cluster)["entries"] == 0);
}

#[test]
fn a_script_must_confirm_a_shorter_retention() {
    let cluster = with_trash(Shape::of(1));
    for time in ["off", "23h"] {
        cluster.assert_refused(&["trash", "set", "--keep", time], "add --yes");
    }
    assert_eq!(cluster.json(&["trash", "set", "--browse", "on"])["keep_s"], 86_400);
    for time in ["24h", "25h"] {
        assert_eq!(cluster.json(&["trash", "set", "--keep", time])["browse"], true);
    }
}

#[test]
fn a_restore_opens_private_files_only_with_consent() {
    let cluster = with_trash(Shape::of(1));
    let (mount, work) = (cluster.mount(1), cluster.mount(1).join("work"));
    run(&mut shell(&mount, "mkdir -m 755 open; mkdir -m 700 work; echo 2 >work/report; sync ."));
    settle(&cluster, &mount);
    run(&mut shell(&work, "rm report; sync ."));
    cluster.assert_refused(&["trash", "restore", "/work/report", "--to", "/open"], "more users can enter");
    assert!(names(&mount.join("open")).is_empty());
    for consent in [&["--yes"][..], &[]] {
        cluster.administer(&[&["trash", "restore", "/work/report", "--to", "/open"], consent].concat());
    }
    assert_eq!(names(&mount.join("open")), ["report"]);
}
