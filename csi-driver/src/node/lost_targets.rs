//! Makes a target's directory immutable as soon as its mount is removed by anything but the driver. A container that is
//! restarted then gets errors instead of writing to the node's disk, even if it runs as root.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_runtime::mount_table;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::state::Node;
use super::target;

pub(super) async fn protect(node: Arc<Node>) {
    if let Err(error) = follow_mount_table(&node).await {
        tracing::error!(%error, "cannot watch the mount table; root could write to the directory of a lost mount");
    }
}

async fn follow_mount_table(node: &Node) -> io::Result<()> {
    let table = File::open(mount_table::PATH)?;
    // SAFETY: The `AsyncFd` owns the file, so the file stays open until the `AsyncFd` is dropped.
    let table = unsafe { AsyncFd::register_with_interest(table, Interest::PRIORITY) }?;
    // These mount points include the targets that an earlier process has published.
    let mut before = HashSet::<PathBuf>::new();
    loop {
        let no_other_change = node.scratch.lock().await;
        before.extend(node.published.lock().keys().cloned());
        let mounts = mount_table::all()?;
        for mount in &mounts {
            before.remove(&mount.path);
        }
        for path in &before {
            if let Err(error) = target::seal(path) {
                tracing::warn!(%error, path = %path.display(), "cannot protect the directory of a lost mount");
            }
        }
        drop(no_other_change);
        let devices = HashSet::<String>::from_iter(node.holder.all().iter().map(|volume| volume.device.clone()));
        before = mounts.into_iter().filter(|mount| devices.contains(&mount.device)).map(|mount| mount.path).collect();
        table.ready(Interest::PRIORITY).await?.clear_ready();
    }
}
