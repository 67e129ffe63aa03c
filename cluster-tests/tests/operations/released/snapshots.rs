//! Checks the snapshots, quotas and send files that releases have stored since 0.3.0.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use cairn_cluster_tests::harness::{DevCluster, wait_until};
use cairn_cluster_tests::oracle::listing;

use super::{BOUND, Release, lines_of, same};
use crate::quotas::{df, write_until_refused};

/// The snapshots of `/history` that have a listing and a send file. The second file depends on the first.
const SNAPSHOTS: [&str; 2] = ["first", "second"];

fn stored(release: &Release, snapshot: &str) -> Vec<String> {
    lines_of(&release.file(&format!("snapshot-{snapshot}.txt")))
}

/// Removes the columns with these positions from a listing.
pub(super) fn without(columns: &[usize], lines: &[String]) -> Vec<String> {
    let shorten = |line: &String| {
        let kept = line.split(' ').enumerate().filter(|(column, _)| !columns.contains(column));
        Vec::from_iter(kept.map(|(_, word)| word)).join(" ")
    };
    lines.iter().map(shorten).collect()
}

fn list(directory: &Path) -> Vec<String> {
    wait_until("the snapshot to appear", BOUND, || directory.exists());
    listing::lines(directory).expect("the snapshot can be listed")
}

/// The snapshots show what they showed in the release. Each mount chooses its own inode numbers for them.
pub(super) fn check_contents(mount: &Path, release: &Release) {
    const INODE: [usize; 1] = [2];
    for name in SNAPSHOTS {
        let found = list(&mount.join("history/.snapshots").join(name));
        same(name, &without(&INODE, &stored(release, name)), &without(&INODE, &found), |_| false);
    }
}

/// The schedule exists, and the quotas are enforced. The snapshot `last` and the quota of `/history` were only in the
/// Raft log when the server was killed.
pub(super) fn check_settings(cluster: &DevCluster) {
    let (mount, snapshots) = (cluster.mount(1), cluster.json(&["snapshot", "list"]).to_string());
    assert!(snapshots.contains("\"/scheduled\"") && snapshots.contains("\"keep_last\":3"), "{snapshots}");
    assert_eq!(fs::read(mount.join("history/.snapshots/last/large")).expect("read"), b"0123456789".repeat(100));
    assert_eq!([df(&mount.join("history"))[0], df(&mount.join("limited"))[0]], [1 << 30, 1 << 20]);
    assert_eq!(write_until_refused(&mount.join("limited/stream")), ErrorKind::QuotaExceeded);
    fs::remove_file(mount.join("limited/stream")).expect("unlink");
}

/// The send files recreate both snapshots. A copy has new inode numbers, change times and birth times.
pub(super) fn check_send_files(cluster: &DevCluster, release: &Release) {
    const OF_THE_COPY: [usize; 3] = [2, 8, 9];
    for name in SNAPSHOTS {
        let file = cluster.data().join(format!("{name}.send"));
        cluster.administer(&["snapshot", "receive", file.to_str().expect("UTF-8"), "/received"]);
        let found = list(&cluster.mount(1).join("received/.snapshots").join(name));
        same(name, &without(&OF_THE_COPY, &stored(release, name)), &without(&OF_THE_COPY, &found), |_| false);
    }
}
