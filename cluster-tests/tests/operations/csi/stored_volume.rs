//! Today's driver serves a volume and a volume snapshot that an earlier release has created.

use std::fs;

use cairn_cluster_tests::harness::DevCluster;
use cairn_cluster_tests::harness::csi_client::Source;

use super::driver::{Driver, MIB};
use super::kubelet::NodeVolume;

/// Uses the volume `stored` and its snapshot by the handles that Kubernetes has kept. Then passes the cluster to
/// `afterwards`.
pub(crate) fn check_stored_volume(
    cluster: DevCluster,
    volume: &str,
    snapshot: &str,
    afterwards: impl FnOnce(&DevCluster),
) {
    let driver = Driver::on(cluster);
    driver.start_controller();
    driver.start_node(&[]);
    let controller = &driver.controller;
    assert_eq!(controller.create_volume("stored", 64 * MIB, None).expect("the same volume").volume_id, volume);
    assert_eq!(controller.create_snapshot(volume, "stored").expect("the same snapshot").snapshot_id, snapshot);
    assert_eq!(controller.expand_volume(volume, 128 * MIB).ok(), Some(128 * MIB));
    assert_eq!(controller.create_snapshot(volume, "later").expect("a snapshot").size_bytes, 128 * MIB);
    let source = Some(Source::Snapshot(snapshot.to_owned()));
    let clone = controller.create_volume("clone", 64 * MIB, source).expect("a clone").volume_id;
    for (pod, id, text) in [("stored", volume, "in the volume\n"), ("clone", &clone, "in the snapshot\n")] {
        let volume = NodeVolume::new(&driver, pod, id);
        let file = volume.start_pod(pod).join("file");
        assert_eq!(fs::read_to_string(&file).expect("read"), text);
        fs::write(&file, "changed").expect("write");
        volume.stop_pod(pod);
        assert_eq!(fs::read_to_string(driver.volumes().join(pod).join("file")).expect("read"), "changed");
    }
    afterwards(&driver.cluster);
}
