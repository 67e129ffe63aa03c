//! Does the work of the provisioner and the resizer: it connects claims to the calls of the CSI controller.

use std::os::unix::fs::symlink;

use cairn_cluster_tests::harness::csi_client::{CsiClient, Source};
use cairn_cluster_tests::harness::wait_until;
use serde_json::{Value, json};

use super::node::{BOUND, Node};

pub(super) const MIB: i64 = 1 << 20;

/// A claim that is bound.
pub(super) struct Claim {
    pub(super) name: String,
    /// The name of the PersistentVolume, and of the volume's directory.
    pub(super) volume: String,
    pub(super) handle: String,
}

/// The connection to the controller's current pod.
pub(super) struct Claims<'a> {
    node: &'a Node,
    pub(super) controller: CsiClient,
}

impl<'a> Claims<'a> {
    pub(super) fn new(node: &'a Node) -> Self {
        node.await_rollout(&["deploy/cairn-controller"]);
        // The socket's own path is too long for a socket address.
        let pod = node.pod_ids("controller");
        let directory = node.path("node/lib/cairn-csi/controller-socket");
        let link = node.path(&pod[..8]);
        symlink(directory, &link).expect("symlink");
        let controller = CsiClient::new(&link.join("csi.sock"));
        wait_until("the controller", BOUND, || controller.is_ready());
        Self { node, controller }
    }

    /// Creates a claim of the chart's storage class, and provisions its volume.
    pub(super) fn create(&self, name: &str, bytes: i64, source: Option<Source>) -> Claim {
        let claim = self.node.create(&claim(name, bytes));
        let volume = format!("pvc-{}", claim["metadata"]["uid"].as_str().expect("an ID"));
        let created = self.controller.create_volume(&volume, bytes, source).expect("CreateVolume");
        let csi = json!({"volumeHandle": created.volume_id, "volumeAttributes": created.volume_context});
        self.bind(&claim, &volume, created.capacity_bytes, csi);
        Claim { name: name.to_owned(), volume, handle: created.volume_id }
    }

    /// Creates a claim for an existing directory.
    pub(super) fn create_static(&self, name: &str, path: &str) {
        let claim = self.node.create(&claim(name, MIB));
        self.bind(&claim, name, MIB, json!({"volumeHandle": name, "volumeAttributes": {"path": path}}));
    }

    fn bind(&self, claim: &Value, volume: &str, bytes: i64, mut csi: Value) {
        let name = claim["metadata"]["name"].as_str().expect("a name");
        csi["driver"] = "csi.cairn.dev".into();
        let spec = json!({
            "storageClassName": "cairn",
            "accessModes": ["ReadWriteMany"],
            "capacity": {"storage": bytes.to_string()},
            "claimRef": {"namespace": claim["metadata"]["namespace"], "name": name, "uid": claim["metadata"]["uid"]},
            "csi": csi,
        });
        let metadata = json!({"name": volume, "annotations": {"pv.kubernetes.io/provisioned-by": "csi.cairn.dev"}});
        self.node.create(&json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}));
        let timeout = BOUND.as_secs();
        self.node.run(&format!("kubectl wait --for jsonpath={{.status.phase}}=Bound pvc/{name} --timeout {timeout}s"));
    }

    /// Raises a claim's request, which the API server allows only if the storage class permits expansion.
    pub(super) fn expand(&self, claim: &Claim, bytes: i64) {
        let request = json!({"spec": {"resources": {"requests": {"storage": bytes.to_string()}}}});
        self.node.run(&format!("kubectl patch pvc/{} -p '{request}'", claim.name));
        let bytes = self.controller.expand_volume(&claim.handle, bytes).expect("ControllerExpandVolume");
        let capacity = json!({"spec": {"capacity": {"storage": bytes.to_string()}}});
        self.node.run(&format!("kubectl patch pv/{} -p '{capacity}'", claim.volume));
    }

    /// Deletes a claim that no pod uses any more, and then its volume.
    pub(super) fn delete(&self, claim: &Claim) {
        self.node.run(&format!("kubectl delete pvc/{} pv/{} --timeout {}s", claim.name, claim.volume, BOUND.as_secs()));
        self.controller.delete_volume(&claim.handle).expect("DeleteVolume");
    }
}

fn claim(name: &str, bytes: i64) -> Value {
    let spec = json!({
        "storageClassName": "cairn",
        "accessModes": ["ReadWriteMany"],
        "resources": {"requests": {"storage": bytes.to_string()}},
    });
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec})
}
