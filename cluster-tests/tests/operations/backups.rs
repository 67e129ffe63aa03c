//! All metadata servers are lost with their disks, and a backup brings back what the cluster had when it was made, also
//! what was deleted and moved since.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, Seed, Shape, cairnctl, program, run, said, wait_for, wait_until, write_synced,
};
use cairn_cluster_tests::oracle::tree;

use crate::machines::failed;

/// Blocks that no owner has are looked for on all disks, one after another.
const FOUND_WITHIN: Duration = Duration::from_secs(120);
/// Blocks that nothing refers to are deleted within this.
const DELETED_WITHIN: Duration = Duration::from_secs(60);
/// Where nothing keeps them, they are gone after this.
const DELETED_SOON: Duration = Duration::from_secs(10);

fn utf8(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

#[test]
fn a_backup_brings_back_what_was_deleted_and_moved() {
    let cluster = DevCluster::with_shape(Shape { chunk: 4, ..Shape::STANDARD });
    let tree = cluster.store_new_tree(120, &mut Seed::new("backups").rng(0));
    let (mount, backup) = (cluster.mount(1), cluster.outside().join("metadata"));
    cluster.assert_prints(&["meta", "backup", utf8(&backup)], "contains the metadata as of");
    let listed = cluster.json(&["meta", "backups"]);
    assert_eq!((&listed[0]["backup"], &listed[0]["complete"]), (&1.into(), &true.into()), "{listed}");

    // A new leader lists the disks of a server only after its first report.
    let blocks = || {
        wait_for("the reports of all disks", FOUND_WITHIN, || {
            let status = cluster.status();
            status.nodes.iter().all(|node| node.role != "chunk" || !node.disks.is_empty()).then(|| status.blocks())
        })
    };
    let stored = blocks();
    fs::remove_dir_all(&tree.copy).expect("rm -r");
    fs::write(mount.join("later"), vec![7; 300_000]).expect("write");
    // Its blocks go to the others, and what is kept for the backup goes with them.
    cluster.administer(&["node", "drain", "--wait", "chunk1"]);
    std::thread::sleep(DELETED_SOON);
    // Some were nobody's already.
    assert!(blocks() > stored / 2, "{} blocks of {stored} are left", blocks());

    cluster.lose_metadata();
    let said = cluster.restore_metadata(&backup);
    assert!(said.contains("meta1 has the metadata of the backup made at"), "{said}");
    wait_until("the files", FOUND_WITHIN, || tree::differences(&tree.source, &tree.copy).is_empty());
    assert!(!mount.join("later").exists(), "it was made after the backup");
    fs::write(mount.join("new"), "still works").expect("write");

    cluster.administer(&["meta", "forget", "1"]);
    fs::remove_dir_all(&tree.copy).expect("rm -r");
    fs::remove_file(mount.join("new")).expect("rm");
    // The inventory finds the rest minutes later: what was written after the backup, and the copies that the drain made on
    // disks that own nothing of them by the backup's table. These are at most one for each three that were stored.
    wait_until("the space", DELETED_WITHIN, || blocks() < stored / 2);
}

#[test]
fn a_backup_passes_through_pipes() {
    /// Stands for an encryption tool: it is its own inverse.
    const SCRAMBLE: &str = "tr a-z n-za-m";
    let cluster = DevCluster::with_shape(Shape::of(1));
    let file = cluster.mount(1).join("payroll");
    write_synced(&file, "content");
    let shell = |script: &str| {
        let mut command = Command::new("bash");
        command.args(["-o", "pipefail", "-c", script]).current_dir(cluster.outside()).env("LC_ALL", "C");
        said(command.env("CTL", program("cairnctl")).env("DATA", cluster.data()).env("CONFIG", cluster.config("meta1")))
    };
    let backup = r#""$CTL" meta backup --data "$DATA" -"#;
    let restore = r#""$CTL" meta restore --config "$CONFIG" -"#;
    for (script, cause) in [
        (format!("{backup} >/dev/full"), "No space left"),
        (format!("{backup} | true"), "Broken pipe"),
        (format!("{backup} | dd bs=1 count=1 of=/dev/null"), "Broken pipe"),
        (format!("script -qec '{backup}' /dev/null"), "it is a terminal"),
        (format!("script -qec '{restore}' /dev/null"), "standard input is a terminal"),
    ] {
        let (code, text) = shell(&script);
        assert!(code == 1 && text.contains(cause), "{script}: {text}");
    }
    let complete = || cluster.json(&["meta", "backups"]).to_string().matches("true").count();
    assert_eq!(complete(), 0);
    let (code, text) = shell(&format!("{backup} | {SCRAMBLE} >scrambled && ! grep payroll scrambled"));
    assert!(code == 0 && text.contains("to standard output"), "{text}");
    assert_eq!(complete(), 1);

    cluster.lose_metadata();
    let (code, text) = shell(&format!("head -c -1 scrambled | {SCRAMBLE} | {restore}"));
    assert!(code != 0 && text.contains("it is truncated"), "{text}");
    let (code, text) = shell(&format!("{SCRAMBLE} <scrambled | {restore}"));
    assert_eq!(code, 0, "{text}");
    cluster.prepare_start("meta1").go();
    wait_for("the file", FOUND_WITHIN, || (fs::read(&file).ok()? == b"content").then_some(()));
}

#[test]
fn what_cannot_be_restored_is_refused_and_does_no_harm() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (file, data) = (cluster.mount(1).join("file"), cluster.data());
    write_synced(&file, "content");
    let [backup, damaged] = ["metadata", "damaged"].map(|name| cluster.outside().join(name));
    cluster.administer(&["meta", "backup", utf8(&backup)]);
    cluster.assert_refused(&["meta", "backup", utf8(&backup)], "exists");

    let refusal = |from: &Path| {
        let mut restore = cairnctl(&["meta", "restore", "--config"]);
        failed(&restore.arg(cluster.config("meta1")).arg(from).output().expect("cairnctl starts"))
    };
    cluster.kill9("meta1");
    let formatted = refusal(&backup);
    assert!(formatted.contains("already formatted"), "{formatted}");
    fs::remove_dir_all(data.join("meta1")).expect("its disk is lost");
    let mut bytes = fs::read(&backup).expect("read");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&damaged, bytes).expect("write");
    let refused = refusal(&damaged);
    assert!(refused.contains("damaged") || refused.contains("checksum does not match its contents"), "{refused}");
    // What the attempt has left is in nobody's way.
    cluster.restore_metadata(&backup);
    wait_for("the file", FOUND_WITHIN, || (fs::read(&file).ok()? == b"content").then_some(()));
}

#[test]
fn access_waits_for_every_list_or_a_confirmation_and_a_late_list_still_withdraws() {
    let cluster = DevCluster::with_shape(Shape { chunk: 2, ..Shape::of(1) });
    let backup = cluster.outside().join("backup");
    let list_of = |server: &str| fs::read_to_string(cluster.data().join(server).join("access-list.json")).ok();
    let mark = |name: &str, server: &str| {
        cluster.administer(&["grant", "add", "--unused", name, "--read-only"]);
        wait_for("the list", FOUND_WITHIN, || list_of(server).filter(|list| list.contains(name)))
    };
    for name in ["kept", "leaked", "unwanted"] {
        cluster.administer(&["s3", "key", "create", name, "--user", "0"]);
    }
    cluster.administer(&["meta", "backup", utf8(&backup)]);
    mark("first-guest", "chunk1");
    cluster.kill9("chunk1");
    cluster.administer(&["s3", "key", "remove", "leaked"]);
    mark("second-guest", "chunk2");
    cluster.kill9("chunk2");
    cluster.lose_metadata();
    cluster.restore_metadata(&backup);
    cluster.prepare_start("chunk1").go();

    let names_the_obstacle = || {
        let (code, text) = said(&mut cluster.command(&["status"]));
        code != 0 && text.contains("list of chunk2 is missing") && text.contains("cairn-meta confirm")
    };
    wait_until("the status to name the missing list", FOUND_WITHIN, names_the_obstacle);
    let is_old = |list: String| list.contains(r#""lineage":0"#);
    assert!(list_of("chunk1").is_some_and(is_old), "the leader hands out no list yet");
    cluster.assert_refused(&["meta", "backup", utf8(&cluster.outside().join("second"))], "suspended");
    cluster.assert_prints(&["grant", "list"], "first-guest");
    cluster.administer(&["s3", "key", "remove", "unwanted"]);

    run(Command::new(program("cairn-meta")).args(["confirm", "--config"]).arg(cluster.config("meta1")));
    cluster.administer(&["s3", "key", "create", "added", "--user", "0"]);
    let keys = || {
        let listed = cluster.json(&["s3", "key", "list"]);
        Vec::from_iter(listed.as_array().expect("a list").iter().map(|key| key["name"].clone()))
    };
    assert_eq!(keys(), ["added", "kept", "leaked"]);
    cluster.prepare_start("chunk2").go();
    wait_until("the new list", FOUND_WITHIN, || list_of("chunk2").is_some_and(|list| !is_old(list)));
    assert_eq!(keys(), ["added", "kept"]);
    cluster.assert_prints(&["grant", "list"], "second-guest");
}
