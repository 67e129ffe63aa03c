//! `NodeStageVolume`, which starts the mount process of a volume. It never changes the volume, because the request does
//! not say whether the pod only reads.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::mount_control;
use tokio::time::timeout;
use tonic::Status;

use super::state::{Node, failed, table_path};
use super::target;
use crate::access::Access;
use crate::handles::require;
use crate::holding::mount_table::{self, Mount};
use crate::holding::peer::{self, Order};
use crate::holding::{Staging, Volume};
use crate::messages::{Empty, NodeStageVolumeRequest};

/// How long a call waits for the role `mounts`. The kubelet waits for 2 minutes.
pub(super) const ORDER_TIMEOUT: Duration = Duration::from_secs(100);
/// How long an unstaged volume's process may take to exit if the role `mounts` does not end it.
const EXIT_TIMEOUT: Duration = Duration::from_secs(25);

pub(super) async fn stage_volume(node: Arc<Node>, request: NodeStageVolumeRequest) -> Result<Empty, Status> {
    require("volume_id", &request.volume_id)?;
    let path = table_path("staging_target_path", &request.staging_target_path)?;
    let access = Access::of(request.volume_capability.as_ref());
    let access = access.map_err(|refusal| refusal.status(Status::failed_precondition))?;
    let access = access.with_attributes(&request.volume_context)?;
    let volume = stage(&node, path, (request.volume_id, &request.volume_context), &access).await?;
    if volume.staging.flags != access.flags {
        return Err(Status::already_exists(
            "the volume is staged with other mount options; stop its pods on this node",
        ));
    }
    Ok(Empty {})
}

/// Makes sure that a working mount of the volume is at `path`. An existing mount may have other flags.
pub(super) async fn stage(
    node: &Node,
    path: PathBuf,
    (id, attributes): (String, &BTreeMap<String, String>),
    access: &Access,
) -> Result<Arc<Volume>, Status> {
    let inode = node.session.files().await?.volume(&id, attributes).await?.0;
    let wanted = Staging { id, path, inode, flags: access.flags.clone() };
    // Several pods can start at once, so a mount that works is used without a lock.
    let known = node.holder.at(&wanted.path).filter(|known| is_mounted(known).unwrap_or(false));
    let volume = match known {
        Some(volume) => volume,
        None => {
            let _operation = node.pending.begin(wanted.path.display().to_string())?;
            mount(node, &wanted).await?
        }
    };
    if (&volume.staging.id, volume.staging.inode) != (&wanted.id, wanted.inode) {
        return Err(Status::already_exists("another directory is staged at this path; stop its pods on this node"));
    }
    Ok(volume)
}

fn is_mounted(volume: &Volume) -> Result<bool, Status> {
    Ok(mount_at(&volume.staging.path)?.is_some_and(|mount| mount.device == volume.device))
}

pub(super) fn mount_at(path: &Path) -> Result<Option<Mount>, Status> {
    mount_table::at(path).map_err(failed("read the mount table for", path))
}

/// Repairs or creates the mount at the staging path.
async fn mount(node: &Node, wanted: &Staging) -> Result<Arc<Volume>, Status> {
    let path = &wanted.path;
    peer::fetch(&node.holder, &node.mounts).await;
    while let Some(mount) = mount_at(path)? {
        if let Some(known) = node.holder.at(path).filter(|known| known.device == mount.device) {
            return Ok(known);
        }
        if !mount_table::is_of(&mount, &wanted.id) {
            return Err(Status::already_exists(format!("something else is mounted at {}; unmount it", path.display())));
        }
        // A mount process can outlive both roles if they do not run in containers.
        if let Ok((held, _)) = mount_control::watch(&node.holder.mount_socket(path)).await {
            return Ok(node.holder.hold_mount(wanted.clone(), mount.device, held, None));
        }
        tracing::warn!(volume = wanted.id, "replacing a dead mount");
        mount_table::abort(path).await.map_err(failed("unmount", path))?;
    }
    target::create(path).map_err(failed("create", path))?;
    if let Some(known) = node.holder.at(path) {
        // Only the staging mount is missing. The pods that still use the file system must not lose it.
        let mounts = mount_table::all().map_err(failed("read the mount table for", path))?;
        let others = mounts.into_iter().filter(|mount| mount.device == known.device && mount.root.as_os_str() == "/");
        if let Some(other) = others.min_by_key(|mount| mount.has_option("ro")) {
            target::bind(&other.path, path).map_err(failed("mount at", path))?;
            return Ok(known);
        }
        release(node, path, Some(&known)).await;
    }
    let ordered = timeout(ORDER_TIMEOUT, peer::order(&node.holder, &node.mounts, Order::Stage(wanted.clone()))).await;
    let outcome = ordered.unwrap_or_else(|elapsed| Err(elapsed.into()));
    outcome.map_err(|error| Status::unavailable(format!("the role `mounts` on this node cannot mount: {error}")))?;
    node.holder.at(path).ok_or_else(|| Status::unavailable("the new mount has ended; see the log of the mounts pod"))
}

/// Waits until the process of an unmounted volume has stored its data, and closes the descriptors.
pub(super) async fn release(node: &Node, path: &Path, known: Option<&Volume>) {
    // Without the role `mounts`, the process ends automatically.
    let _ = timeout(ORDER_TIMEOUT, peer::order(&node.holder, &node.mounts, Order::Release(path.into()))).await;
    let Some(volume) = known else { return };
    if timeout(EXIT_TIMEOUT, volume.settled()).await.is_err() {
        tracing::warn!(volume = volume.staging.id, "a mount process continues until its last file is closed or saved");
    }
    volume.end();
}
