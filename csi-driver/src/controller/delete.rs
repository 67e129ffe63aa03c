//! `DeleteVolume`. The call only renames the volume, so it takes the same time for any number of files.

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use tonic::Status;

use super::mark::Mark;
use super::state::Controller;
use crate::cluster::{Files, deleting_name, status_of};
use crate::handles::{VolumeHandle, require};
use crate::messages::{Empty, Reference};

pub(super) async fn delete_volume(controller: Arc<Controller>, Reference { id }: Reference) -> Result<Empty, Status> {
    require("volume_id", &id)?;
    // The driver has never created a volume with any other kind of handle.
    let Some(VolumeHandle { cluster, inode }) = VolumeHandle::parse(&id) else { return Ok(Empty {}) };
    let _operation = controller.pending.begin(format!("the volume {id}"))?;
    let files = controller.session.files().await?;
    let refuse = |reason| Err(Status::failed_precondition(format!("the volume {id} {reason}")));
    if cluster != files.cluster {
        return refuse("belongs to another Cairn cluster; delete it with that cluster's driver");
    }
    if files.is_volume(inode).await? {
        let Some(mark) = Mark::read(&files, inode).await?.filter(|_| inode != InodeId::ROOT) else {
            return refuse("was not created by the driver; use the reclaim policy Retain, and remove it manually");
        };
        let place = place_of(&files, inode, mark.name).await?.ok_or_else(moved)?;
        let deleting = (InodeId::ROOT, deleting_name(inode));
        if !files.rename(place.clone(), deleting.clone()).await? {
            return refuse(
                "cannot be renamed; remove the entry whose name begins with `.deleting-` and has its number",
            );
        }
        if files.lookup(deleting.0, &deleting.1).await?.is_some_and(|found| found.inode != inode) {
            // Another client has just given the volume's name to something else.
            files.rename(deleting, place).await?;
            return Err(moved());
        }
        tracing::info!(volume = id, "deleted a volume");
    }
    controller.has_removals.notify_one();
    Ok(Empty {})
}

/// Returns the parent and the name of a directory, which an administrator may have changed.
async fn place_of(files: &Files, inode: InodeId, first_name: String) -> Result<Option<(InodeId, Name)>, Status> {
    if let Ok(name) = Name::new(first_name)
        && files.is_at(InodeId::ROOT, &name, inode).await?
    {
        return Ok(Some((InodeId::ROOT, name)));
    }
    let (parent, mut after) = (files.client.for_purpose("find a volume").parent(inode).await.map_err(status_of)?, 0);
    loop {
        let entries = files.entries(parent, after).await?;
        let Some(last) = entries.last() else { return Ok(None) };
        after = last.cookie;
        if let Some(entry) = entries.into_iter().find(|entry| entry.inode == inode) {
            return Ok(Some((parent, entry.name)));
        }
    }
}

fn moved() -> Status {
    Status::aborted("another client has just moved the volume")
}
