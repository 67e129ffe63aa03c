//! `NodePublishVolume` and `NodeUnpublishVolume`, which bind a staged volume into the directory of a pod.

use std::path::Path;
use std::sync::Arc;

use cairn_proto::ids::InodeId;
use tonic::Status;

use super::stage::{mount_at, stage};
use super::state::{Node, failed, table_path};
use super::target;
use crate::access::Access;
use crate::cluster::give_to_group;
use crate::handles::require;
use crate::holding::{Volume, mount_table};
use crate::messages::{Empty, NodePublishVolumeRequest, VolumeAtPath};

pub(super) async fn publish_volume(node: Arc<Node>, request: NodePublishVolumeRequest) -> Result<Empty, Status> {
    require("volume_id", &request.volume_id)?;
    let path = table_path("target_path", &request.target_path)?;
    let access = Access::of(request.volume_capability.as_ref());
    let access = access.map_err(|refusal| refusal.status(Status::failed_precondition))?;
    let access = access.with_attributes(&request.volume_context)?;
    if request.staging_target_path.is_empty() {
        return Err(Status::failed_precondition("the request needs a staging_target_path"));
    }
    let staging = table_path("staging_target_path", &request.staging_target_path)?;
    if staging == path {
        return Err(Status::invalid_argument("target_path and staging_target_path must differ"));
    }
    let _operation = node.pending.begin(path.display().to_string())?;
    // The kubelet does not stage a volume again after its mount was lost, so this call must do that.
    let volume = stage(&node, staging, (request.volume_id, &request.volume_context), &access).await?;
    let is_read_only = request.readonly || access.is_read_only();
    let is_new = bind(&node, &volume, &path, is_read_only, access.is_exclusive).await?;
    // Neither a pod that only reads nor a pod that is refused may change the volume.
    let Some(group) = access.group.filter(|_| !is_read_only) else { return Ok(Empty {}) };
    let given = async { give_to_group(&node.session.files().await?, InodeId(volume.staging.inode), group).await }.await;
    if given.is_err() && is_new {
        unbind(&node, &volume.staging.id, &path).await?;
    }
    given.map(|()| Empty {})
}

/// Makes sure that the volume is mounted at a target. Returns whether the mount is new.
async fn bind(
    node: &Node,
    volume: &Volume,
    path: &Path,
    is_read_only: bool,
    is_exclusive: bool,
) -> Result<bool, Status> {
    let (scratch, staging) = (node.scratch.lock().await, &volume.staging.path);
    while let Some(mount) = mount_at(path)? {
        if mount.device == volume.device && mount.has_option("ro") == is_read_only {
            node.published.lock().insert(path.to_owned(), mount.device);
            return Ok(false);
        }
        let is_connected = node.holder.all().iter().any(|other| other.device == mount.device);
        if is_connected || !mount_table::is_of(&mount, &volume.staging.id) {
            let path = path.display();
            return Err(Status::already_exists(format!(
                "{path} has another volume or access mode; unpublish it first"
            )));
        }
        tracing::warn!(volume = volume.staging.id, path = %path.display(), "replacing a dead mount");
        mount_table::detach(path).await.map_err(failed("unmount", path))?;
    }
    let is_in_use = node.published.lock().iter().any(|(other, device)| other != path && *device == volume.device);
    if is_exclusive && is_in_use {
        return Err(Status::failed_precondition(
            "the access mode allows only one pod, and another pod uses the volume",
        ));
    }
    if !is_read_only && mount_at(staging)?.is_some_and(|mount| mount.has_option("ro")) {
        return Err(Status::failed_precondition("the volume is staged read-only; stop its pods on this node"));
    }
    target::create_protected(path).map_err(failed("create", path))?;
    let bound = match is_read_only {
        true => target::bind_read_only(staging, path, &scratch).await,
        false => target::bind(staging, path),
    };
    match mount_at(path)? {
        Some(mount) if mount.device == volume.device => {
            node.published.lock().insert(path.to_owned(), mount.device);
            return Ok(true);
        }
        // The staging mount has just vanished, and the target shows the node's disk.
        Some(_) => mount_table::detach(path).await.map_err(failed("unmount", path))?,
        None => {}
    }
    target::remove(path).and(bound).map_err(failed("mount at", path))?;
    Err(Status::unavailable("the volume's mount has just ended"))
}

/// Removes a target. This needs neither the cluster nor a mount process.
pub(super) async fn unpublish_volume(node: Arc<Node>, request: VolumeAtPath) -> Result<Empty, Status> {
    require("volume_id", &request.volume_id)?;
    let path = table_path("target_path", &request.path)?;
    let _operation = node.pending.begin(path.display().to_string())?;
    unbind(&node, &request.volume_id, &path).await.map(|()| Empty {})
}

async fn unbind(node: &Node, id: &str, path: &Path) -> Result<(), Status> {
    while let Some(mount) = mount_at(path)? {
        if !mount_table::is_of(&mount, id) {
            return Ok(());
        }
        mount_table::detach(path).await.map_err(failed("unmount", path))?;
    }
    node.published.lock().remove(path);
    target::remove(path).map_err(failed("remove", path))
}
