//! `NodeUnstageVolume`, which unmounts a volume once its changes are stored.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::mount_control;
use rustix::io::Errno;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Status;

use super::stage::{ORDER_TIMEOUT, mount_at, release};
use super::state::{Node, failed, table_path};
use crate::handles::require;
use crate::holding::{Client, Volume, mount_table, peer};
use crate::messages::{Empty, VolumeAtPath};

/// How long a call waits for the successor of a mount process that has died with buffered changes.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(5);

/// Unmounts a volume, unless it has changes that cannot be stored yet. The kubelet then repeats the call. Without such
/// changes, this needs neither the cluster, nor a mount process, nor the role `mounts`.
pub(super) async fn unstage_volume(node: Arc<Node>, request: VolumeAtPath) -> Result<Empty, Status> {
    require("volume_id", &request.volume_id)?;
    let path = table_path("staging_target_path", &request.path)?;
    let _operation = node.pending.begin(path.display().to_string())?;
    let is_mounted = || mount_at(&path).map(|top| top.is_some_and(|top| mount_table::is_of(&top, &request.volume_id)));
    if node.holder.at(&path).is_none() && is_mounted()? {
        peer::fetch(&node.holder, &node.mounts).await;
    }
    let known = node.holder.at(&path);
    if known.as_ref().is_some_and(|known| known.staging.id != request.volume_id) {
        return Ok(Empty {});
    }
    while is_mounted()? {
        let is_served = match &known {
            Some(known) => store_changes(&node, known).await?,
            // A mount process can outlive both roles if they do not run in containers.
            None => mount_control::watch(&node.holder.mount_socket(&path)).await.is_ok() && flush(&node, &path).await?,
        };
        // Without a mount process, the unmount would wait forever for the dirty pages.
        let unmounted = if is_served { mount_table::detach(&path).await } else { mount_table::abort(&path).await };
        // A holder may just have given the mount up.
        if is_mounted()? {
            unmounted.map_err(failed("unmount", &path))?;
        }
    }
    release(&node, &path, known.as_deref()).await;
    let was_unstored = node.unstored.lock().remove(&path);
    if was_unstored || known.is_some_and(|known| known.has_failed()) {
        tracing::error!(volume = request.volume_id, "a volume was unstaged without all of its changes");
        return Err(Status::data_loss(
            "the volume is unmounted, but changes to it may be lost; see the logs of the driver's pods on this node, \
             and the directory `recovery` in their state directory",
        ));
    }
    Ok(Empty {})
}

/// Waits until a volume has no buffered changes, or until its mount has ended. Returns whether a process serves it.
async fn store_changes(node: &Node, volume: &Volume) -> Result<bool, Status> {
    let path = &volume.staging.path;
    loop {
        match volume.wait_until(|client| client != Client::Unknown).await {
            Client::Missing if node.launcher.has_stored_all(volume).await => {
                node.unstored.lock().remove(path);
                return Ok(false);
            }
            Client::Missing => {
                node.unstored.lock().insert(path.clone());
                timeout(SUCCESSOR_WAIT, volume.wait_until(|client| client != Client::Missing)).await.map_err(|_| {
                    Status::unavailable(
                        "the volume stays mounted until a new mount process has stored its last changes; \
                         see the log of the mounts pod on this node",
                    )
                })?;
            }
            Client::Ended => return Ok(false),
            Client::Serving(_) | Client::Unknown => tokio::select! {
                is_served = flush(node, path) => return is_served,
                _ = volume.wait_until(|client| client == Client::Missing) => {}
            },
        }
    }
}

/// Makes a mount process store its buffered changes, as it does for `umount`. Returns false if the mount has ended.
async fn flush(node: &Node, path: &Path) -> Result<bool, Status> {
    let (asked, (sender, response)) = (path.to_owned(), oneshot::channel());
    // A client recognizes an unmount by the name of the calling thread. It stores its changes before it responds to
    // that thread's statfs, and fails the call with EBUSY if it cannot.
    let asking = std::thread::Builder::new().name("umount".to_owned());
    asking.spawn(move || sender.send(rustix::fs::statfs(&asked).err())).map_err(failed("unmount", path))?;
    match timeout(ORDER_TIMEOUT, response).await {
        Ok(Ok(Some(Errno::NOTCONN | Errno::CONNABORTED))) => Ok(false),
        Ok(Ok(error)) if error != Some(Errno::BUSY) => {
            node.unstored.lock().remove(path);
            Ok(true)
        }
        _ => {
            node.unstored.lock().insert(path.to_owned());
            Err(Status::unavailable(
                "the volume stays mounted because its last changes cannot be stored yet; `cairnctl status` shows why",
            ))
        }
    }
}
