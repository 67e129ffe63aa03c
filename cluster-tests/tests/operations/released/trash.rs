//! Checks the trash that releases have stored since 0.5.0.

use std::fs;
use std::path::Path;

use cairn_cluster_tests::harness::{DevCluster, sync};
use cairn_cluster_tests::oracle::listing;

use super::snapshots::without;
use super::{Release, lines_of, same};

/// The tree `/removed` is listed, and returns with its contents and its quota. `/scratch` is still excluded.
pub(super) fn check(cluster: &DevCluster, mount: &Path, release: &Release) {
    let stored = lines_of(&release.file("removed.txt"));
    let listed = cluster.json(&["trash", "list", "/removed"]);
    assert!(listed[0]["path"] == "/removed" && listed[0]["entries"] == stored.len(), "{listed}");

    cluster.administer(&["trash", "restore", "/removed"]);
    let found = listing::lines(&mount.join("removed")).expect("the tree can be listed");
    same("after the restore from the trash", &restorable(&stored), &restorable(&found), |_| false);
    assert_eq!(cluster.json(&["du", "/removed/limited"])["limit_bytes"], 1 << 30);

    let file = mount.join("scratch/file");
    fs::write(&file, "x").expect("write");
    sync(&file);
    fs::remove_file(file).expect("unlink");
    sync(mount.join("scratch"));
    assert_eq!(cluster.json(&["trash", "list", "/scratch"]), serde_json::json!([]));
}

/// Leaves out what a restore does not bring back: inode numbers, change times, birth times, and the modification times
/// of directories.
fn restorable(lines: &[String]) -> Vec<String> {
    let is_directory =
        |line: &String| line.split(' ').nth(1).is_some_and(|mode| mode.len() == 5 && mode.starts_with('4'));
    let (directories, others): (Vec<_>, Vec<_>) = lines.iter().cloned().partition(is_directory);
    [without(&[2, 7, 8, 9], &directories), without(&[2, 8, 9], &others)].concat()
}
