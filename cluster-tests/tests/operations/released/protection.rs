//! Checks the holds and the file flags that releases have stored since 0.4.0.

use std::fs::{self, File};
use std::path::Path;

use cairn_cluster_tests::harness::{DevCluster, errno, run, shell};

/// A hold protects this snapshot of `/history`, and can be released.
pub(super) fn check_hold(cluster: &DevCluster, snapshot: &str, tag: &str) {
    let reason = format!("held by admin with the tag {tag:?}");
    cluster.assert_refused(&["snapshot", "delete", "/history", snapshot], &reason);
    assert_eq!(cluster.json(&["snapshot", "release", "/history", snapshot, "--tag", tag])[0]["snapshot"], snapshot);
}

/// The flags in `/flags` are shown and enforced, and can be removed.
pub(super) fn check_flags(mount: &Path) {
    let directory = mount.join("flags");
    let sh = |script: &str| run(&mut shell(&directory, script));
    assert_eq!(sh("echo $(lsattr -d immutable append-only directory | cut -d' ' -f1 | tr -d -)").trim(), "i a a");
    assert_eq!(errno(File::options().append(true).open(directory.join("immutable"))), Some(libc::EPERM));
    assert_eq!(errno(File::create(directory.join("append-only"))), Some(libc::EPERM));
    assert_eq!(errno(fs::remove_file(directory.join("directory/file"))), Some(libc::EPERM));
    sh("echo more >>append-only && mkdir directory/new && chattr -i immutable && rm immutable");
    assert_eq!(fs::read_to_string(directory.join("append-only")).expect("read"), "stored\nmore\n");
}
