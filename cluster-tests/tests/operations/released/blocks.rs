//! Checks the coded and compressed blocks that releases have stored since 0.4.0.

use cairn_cluster_tests::harness::{DevCluster, OwnMount, wait_until};
use cairn_cluster_tests::oracle::listing;

use super::{BOUND, same};

/// The servers recognize shards and compressed blocks, and compute the same parity as the release.
pub(super) fn check_encodings(cluster: &DevCluster) {
    for path in ["/coded/text", "/coded/noise"] {
        let info = cluster.json(&["info", path]);
        assert_eq!(info["class"], "erasure code 2+1", "{info}");
        assert_eq!(info["data"]["stored_as"]["erasure code 2+1"], info["size"], "{info}");
    }
    let report = cluster.json(&["fsck", "--parity"]);
    let disks = report["disks"].as_array().expect("a list");
    let total = |field: &str| disks.iter().map(|disk| disk[field].as_u64().expect("a number")).sum::<u64>();
    assert!(report["sound"] == true && total("parity_checked") == 4 && total("parity_wrong") == 0, "{report}");
    wait_until("`status` to show what compression saves", BOUND, || {
        let saved =
            cluster.try_json(&["status"]).and_then(|status| status["space"]["compression_saved_bytes"].as_u64());
        saved.is_some_and(|bytes| bytes > 50_000_000)
    });
}

/// A new client reads the files without `chunk2`, which has a data shard of both a compressed and a plain block.
pub(super) fn check_decoding(cluster: &DevCluster, stored: &[String]) {
    let mount = OwnMount::with_flags(cluster, "decoder", &[]);
    cluster.kill9("chunk2");
    let found = listing::lines(mount.point()).expect("the mount can be listed");
    same("without chunk2", stored, &found, |path| !path.starts_with("/coded") && !path.starts_with("/compressed"));
    cluster.up();
    cluster.wait_healthy();
}
