//! What the tests of the trash share.

use std::fs;
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, run, shell, sync, wait_for, wait_until};
use serde_json::Value;

use crate::snapshot_copies::trees::archive;

pub(super) const BOUND: Duration = Duration::from_secs(120);

pub(super) fn with_trash(shape: Shape) -> DevCluster {
    let cluster = DevCluster::with_shape(shape);
    cluster.assert_prints(&["trash", "set", "--keep", "24h"], "keeps removed files for 24 hours");
    cluster
}

/// Returns what `status` reports about the trash.
pub(super) fn summary(cluster: &DevCluster) -> Value {
    wait_for("the trash's summary", BOUND, || {
        Some(cluster.try_json(&["status"])?["trash"].take()).filter(Value::is_object)
    })
}

/// Syncs a directory, and waits until the clients have released their files. Until then, a removal by another client
/// marks them as possibly incomplete.
pub(crate) fn settle(cluster: &DevCluster, directory: &Path) {
    sync(directory);
    wait_until("the release of all files", BOUND, || {
        let status = cluster.try_json(&["status"]).unwrap_or_default();
        status["sessions"].as_array().is_some_and(|sessions| sessions.iter().all(|session| session["open_files"] == 0))
    });
}

pub(super) fn remove_synced(tree: &Path) {
    fs::remove_dir_all(tree).expect("rm -r");
    sync(tree.parent().expect("a parent"));
}

/// Returns an archive of a tree. It first resets the times of the directories, which a removal changes.
pub(super) fn contents(tree: &Path) -> Vec<u8> {
    run(&mut shell(tree, "find . -type d -exec touch -d @0 {} +"));
    archive(tree)
}
