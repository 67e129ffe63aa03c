//! The calls that a kubelet makes for one volume.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cairn_cluster_tests::csi_messages::access_mode::MULTI_NODE_MULTI_WRITER;
use cairn_cluster_tests::csi_messages::{
    MountVolume, NodeGetVolumeStatsResponse, NodePublishVolumeRequest, NodeStageVolumeRequest, VolumeAtPath,
    VolumeCapability,
};
use cairn_cluster_tests::harness::csi_client::CsiClient;
use tonic::Status;

use super::driver::{Driver, MIB};

/// A volume as the kubelet knows it.
#[derive(Clone)]
pub(super) struct NodeVolume {
    pub(super) id: String,
    pub(super) staging: PathBuf,
    pub(super) capability: Option<VolumeCapability>,
    pub(super) attributes: BTreeMap<String, String>,
    pub(super) client: CsiClient,
    pods: PathBuf,
}

impl NodeVolume {
    /// `name` selects the staging path.
    pub(super) fn new(driver: &Driver, name: &str, id: &str) -> Self {
        let pods = driver.home.join("pods");
        fs::create_dir_all(&pods).expect("mkdir");
        Self {
            id: id.to_owned(),
            staging: driver.home.join(format!("staged {name}")),
            capability: Some(CsiClient::capability(MULTI_NODE_MULTI_WRITER)),
            attributes: BTreeMap::new(),
            client: CsiClient::new(&driver.home.join("node.sock")),
            pods,
        }
    }

    /// Creates a volume of 64 MiB.
    pub(super) fn create(driver: &Driver, name: &str) -> Self {
        Self::new(driver, name, &driver.controller.create_volume(name, 64 * MIB, None).expect("a volume").volume_id)
    }

    /// Returns the same volume with another access mode.
    pub(super) fn with_mode(&self, mode: i32) -> Self {
        Self { capability: Some(CsiClient::capability(mode)), ..self.clone() }
    }

    /// Returns the same volume with mount options and an `fsGroup`.
    pub(super) fn with_options(&self, options: &[&str], group: &str) -> Self {
        let (mut changed, mount_flags) = (self.clone(), options.iter().map(ToString::to_string).collect());
        let mount = MountVolume { fs_type: "cairn".to_owned(), mount_flags, volume_mount_group: group.to_owned() };
        changed.capability.as_mut().expect("a capability").mount = Some(mount);
        changed
    }

    pub(super) fn target(&self, pod: &str) -> PathBuf {
        self.pods.join(pod)
    }

    pub(super) fn stage(&self) -> Result<(), Status> {
        let request = NodeStageVolumeRequest {
            volume_id: self.id.clone(),
            staging_target_path: self.staging.display().to_string(),
            volume_capability: self.capability.clone(),
            volume_context: self.attributes.clone(),
        };
        self.client.call("/csi.v1.Node/NodeStageVolume", request)
    }

    /// Publishes the volume for a pod, and returns the target.
    pub(super) fn publish(&self, pod: &str, readonly: bool) -> Result<PathBuf, Status> {
        self.publish_at(&self.target(pod), readonly).map(|()| self.target(pod))
    }

    pub(super) fn publish_at(&self, target: &Path, readonly: bool) -> Result<(), Status> {
        let request = NodePublishVolumeRequest {
            volume_id: self.id.clone(),
            staging_target_path: self.staging.display().to_string(),
            target_path: target.display().to_string(),
            volume_capability: self.capability.clone(),
            readonly,
            volume_context: self.attributes.clone(),
        };
        self.client.call("/csi.v1.Node/NodePublishVolume", request)
    }

    /// Stages the volume and publishes it for a pod.
    pub(super) fn start_pod(&self, pod: &str) -> PathBuf {
        self.stage().and_then(|()| self.publish(pod, false)).expect("a published volume")
    }

    pub(super) fn unpublish(&self, pod: &str) -> Result<(), Status> {
        self.client.call("/csi.v1.Node/NodeUnpublishVolume", self.at(&self.target(pod)))
    }

    pub(super) fn unstage(&self) -> Result<(), Status> {
        self.client.call("/csi.v1.Node/NodeUnstageVolume", self.at(&self.staging))
    }

    /// Unpublishes the volume for its last pod, and unstages it.
    pub(super) fn stop_pod(&self, pod: &str) {
        self.unpublish(pod).and_then(|()| self.unstage()).expect("an unstaged volume");
    }

    pub(super) fn statistics(&self, pod: &str) -> Result<NodeGetVolumeStatsResponse, Status> {
        self.client.call("/csi.v1.Node/NodeGetVolumeStats", self.at(&self.target(pod)))
    }

    /// Returns the error with which the statistics say that the volume does not work.
    pub(super) fn fault(&self, pod: &str) -> Option<String> {
        self.statistics(pod).err().map(|status| status.message().to_owned())
    }

    pub(super) fn at(&self, path: &Path) -> VolumeAtPath {
        VolumeAtPath { volume_id: self.id.clone(), path: path.display().to_string() }
    }
}
