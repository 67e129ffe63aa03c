//! Removes deleted volumes and the remains of failed creations, in the background. Their names identify them, so a
//! restarted controller continues the work.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;
use futures::{StreamExt, TryStreamExt};
use tonic::Status;

use super::mark::Mark;
use super::snapshots;
use super::state::{CREATING, Controller};
use crate::cluster::{DELETING, Files, deleting_name, status_of};

/// The delay after an error.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The interval of the searches that find what a timed-out call has left behind.
const INTERVAL: Duration = Duration::from_secs(300);
/// The number of concurrent removals. It leaves most request slots of the session to the calls.
const REMOVALS_AT_ONCE: usize = 16;

/// A directory and its entry.
#[derive(Clone)]
struct Entry {
    parent: InodeId,
    name: Name,
    inode: InodeId,
}

pub(super) async fn keep_removing(controller: Arc<Controller>) {
    loop {
        let delay = match remove_all(&controller).await {
            Ok(()) => INTERVAL,
            Err(status) => {
                tracing::warn!(reason = status.message(), "cannot remove the deleted volumes yet");
                RETRY_DELAY
            }
        };
        tokio::select! {
            () = controller.has_removals.notified() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}

async fn remove_all(controller: &Controller) -> Result<(), Status> {
    let files = controller.session.files().await?;
    let is_abandoned = |name: &str| is_temporary(name) && !controller.pending.contains(name);
    // A snapshot or a volume that cannot be removed does not delay the others.
    let mut outcome = Ok(());
    for (_, snapshot) in snapshots::all(&files).await? {
        if is_abandoned(&snapshot.name) {
            outcome = snapshots::remove(&files, snapshot.id).await.and(outcome);
        }
    }
    for name in files.names_with_prefix(CREATING).await? {
        let text = String::from_utf8_lossy(name.as_bytes()).into_owned();
        if !is_abandoned(&text) {
            continue;
        }
        // The first digits are the number of the directory in which the volume was built.
        let parent = u64::from_str_radix(&text[CREATING.len()..][..16], 16).map_or(InodeId::ROOT, InodeId);
        for parent in [parent, InodeId::ROOT] {
            if files.directory(parent).await?.is_some()
                && let Some(found) = files.lookup(parent, &name).await?
            {
                files.rename((parent, name.clone()), (InodeId::ROOT, deleting_name(found.inode))).await?;
            }
        }
    }
    for name in files.names_with_prefix(DELETING).await? {
        // The name must contain the directory's own number, which rules out an entry that only looks deleted.
        let found = files.lookup(InodeId::ROOT, &name).await?;
        if let Some(found) =
            found.filter(|found| found.kind == NodeKind::Directory && deleting_name(found.inode) == name)
        {
            outcome = remove_tree(&files, Entry { parent: InodeId::ROOT, name, inode: found.inode }).await.and(outcome);
        }
    }
    outcome
}

fn is_temporary(name: &str) -> bool {
    name.strip_prefix(CREATING).is_some_and(|rest| rest.len() == 32 && rest.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// Removes a directory with everything in it, regardless of permissions. Symbolic links are not followed.
async fn remove_tree(files: &Files, top: Entry) -> Result<(), Status> {
    let mut stack = vec![top.clone()];
    while let Some(directory) = stack.last().cloned() {
        // An administrator can save what remains by renaming it.
        if !files.is_at(top.parent, &top.name, top.inode).await? {
            return Ok(());
        }
        let Entry { parent, name, inode } = directory;
        if !files.is_at(parent, &name, inode).await? {
            stack.pop();
            continue;
        }
        if inode != top.inode
            && let Some(mark) = Mark::read(files, inode).await?
        {
            rescue(files, (parent, name), mark).await?;
            continue;
        }
        let entries = files.entries(inode, 0).await?;
        if entries.is_empty() {
            files.client.for_purpose("remove a directory").remove_directory(parent, name).await.map_err(status_of)?;
            stack.pop();
            continue;
        }
        let (directories, others): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|entry| entry.kind == NodeKind::Directory);
        let removals = Vec::from_iter(others.into_iter().map(|entry| files.client.unlink(inode, entry.name)));
        futures::stream::iter(removals)
            .buffer_unordered(REMOVALS_AT_ONCE)
            .try_collect::<()>()
            .await
            .map_err(status_of)?;
        stack.extend(directories.into_iter().map(|entry| Entry {
            parent: inode,
            name: entry.name,
            inode: entry.inode,
        }));
    }
    tracing::info!(inode = %top.inode, "removed the files of a deleted volume");
    Ok(())
}

/// Moves a volume that an administrator has placed inside the deleted volume back to the granted directory.
async fn rescue(files: &Files, place: (InodeId, Name), mark: Mark) -> Result<(), Status> {
    for name in [mark.name, format!("rescued-{}", mark.inode)] {
        if !name.starts_with('.')
            && let Ok(entry) = Name::new(name.clone())
            && files.rename(place.clone(), (InodeId::ROOT, entry)).await?
        {
            tracing::warn!(name, "moved a volume out of a deleted volume");
            return Ok(());
        }
    }
    Err(Status::failed_precondition(format!("a deleted volume contains the volume {}; move it elsewhere", mark.inode)))
}
