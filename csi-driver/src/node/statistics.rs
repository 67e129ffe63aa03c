//! `NodeGetVolumeStats`, which reports the usage of a volume, or fails with the reason why it does not work.

use std::path::Path;
use std::sync::Arc;

use cairn_proto::ids::InodeId;
use tonic::Status;

use super::stage::mount_at;
use super::state::{Node, table_path};
use crate::cluster::status_of;
use crate::handles::require;
use crate::holding::{Client, mount_table};
use crate::messages::{NodeGetVolumeStatsResponse, VolumeAtPath, VolumeUsage, unit};

pub(super) async fn volume_stats(node: Arc<Node>, request: VolumeAtPath) -> Result<NodeGetVolumeStatsResponse, Status> {
    let VolumeAtPath { volume_id, path } = request;
    require("volume_id", &volume_id)?;
    let is_relative = !path.is_empty() && Path::new(&path).is_relative();
    let mount = if is_relative { None } else { mount_at(&table_path("volume_path", &path)?)? };
    let Some(mount) = mount.filter(|mount| mount_table::is_of(mount, &volume_id)) else {
        return Err(Status::not_found(format!("the volume is not mounted at {path:?}")));
    };
    let Some(volume) = node.holder.all().into_iter().find(|volume| volume.device == mount.device) else {
        return Err(Status::failed_precondition(
            "the mount has ended; restart the pods that use the volume on this node",
        ));
    };
    let usage = usage(&node, InodeId(volume.staging.inode)).await?;
    if volume.client() == Client::Missing {
        return Err(Status::unavailable(
            "the mount process is not running; calls wait until the mounts pod has started another",
        ));
    }
    Ok(NodeGetVolumeStatsResponse { usage })
}

async fn usage(node: &Node, inode: InodeId) -> Result<Vec<VolumeUsage>, Status> {
    let files = node.session.files().await?;
    if !files.is_volume(inode).await? {
        return Err(Status::not_found("the volume's directory has been deleted"));
    }
    let used = files.usage(inode).await?.used.unwrap_or_default();
    let space = files.client.space(inode).await.map_err(status_of)?;
    let entry = |unit, amounts: [u64; 3]| {
        let [total, used, available] = amounts.map(|amount| amount.try_into().unwrap_or(i64::MAX));
        VolumeUsage { available, total, used, unit }
    };
    Ok(vec![
        entry(unit::BYTES, [space.total_bytes, used.bytes, space.available_bytes]),
        entry(unit::INODES, [space.total_inodes, used.inodes, space.free_inodes]),
    ])
}
