//! Clones and rolls back within one cluster. The copies share all blocks with the snapshot.

use cairn_proto::ids::SnapshotId;
use cairn_runtime::boxed;

use crate::applier::Applier;
use crate::directory::Directory;
use crate::equality::require_copy;
use crate::error::{Error, Result};
use crate::holds::SessionHold;
use crate::marks::{BEFORE_ROLLBACK, RESULT};
use crate::producer::{Data, produce};
use crate::progress::{Amount, Progress, Stage};
use crate::protection;
use crate::rights::{require_owners, require_writable};
use crate::room::{Incoming, Room, check_clone};
use crate::snapshot_admin::SnapshotAdmin;
use crate::tree::Tree;
use crate::workspace::Workspace;

/// A rollback takes snapshots before its changes, after them, and after their verification.
const ROLLBACK_SLOTS: u64 = 3;

/// Copies a tree into an empty directory of the same cluster, and compares the copy with the tree. The directory gets
/// the attributes of the tree's top.
pub async fn clone(source: &Tree, destination: &Directory, progress: &Progress) -> Result<Amount> {
    let hold = SessionHold::take(&[source], "source of a running clone").await?;
    let outcome = clone_held(source, destination, progress).await;
    hold.release().await;
    outcome
}

#[boxed]
async fn clone_held(source: &Tree, destination: &Directory, progress: &Progress) -> Result<Amount> {
    require_writable(destination)?;
    let attributes = destination.attributes().await?;
    if attributes.size > 0 {
        return Err(Error::NotEmpty);
    }
    require_owners(destination, Incoming::Trees { old: None, new: source }).await?;
    let live = Tree { is_live: true, ..destination.at(source.snapshot) };
    protection::check_top(&live).await?;
    check_clone(source, destination).await?;
    progress.begin(Stage::Copying, None);
    let mut applier = Applier::new(destination, source.top, None);
    applier.stop_inheritance(attributes).await?;
    let pushed = produce(None, source, Data::Shared, &mut progress.counting(&mut applier)).await;
    applier.finish(pushed).await?;
    let amount = progress.status().done;
    progress.begin(Stage::Verifying, None);
    // A clone does not need the right to create snapshots, so the live directory is compared.
    match require_copy(source, &live).await {
        Err(Error::Differs { what }) => Err(Error::BadClone { what }),
        outcome => outcome.map(|()| amount),
    }
}

/// Returns a directory to its state in one of its snapshots, and verifies the result. First takes a snapshot of the
/// present state, and returns the name of that snapshot.
#[boxed]
pub async fn roll_back(
    directory: &Directory,
    snapshot: SnapshotId,
    admin: &dyn SnapshotAdmin,
    progress: &Progress,
) -> Result<(String, Amount)> {
    if !directory.own_snapshots().await?.iter().any(|own| own.id == snapshot) {
        return Err(Error::Unrelated);
    }
    let (wanted, mut workspace) = (directory.at(snapshot), Workspace::open(directory, admin, progress).await?);
    let hold = SessionHold::take(&[&wanted], "target of a running rollback").await?;
    let outcome = roll_back_held(&mut workspace, &wanted).await;
    hold.release().await;
    let name = workspace.preserved.clone().unwrap_or_default();
    workspace.finish(outcome).await.map(|amount| (name, amount))
}

async fn roll_back_held(workspace: &mut Workspace<'_>, wanted: &Tree) -> Result<Amount> {
    workspace.require_slots(ROLLBACK_SLOTS).await?;
    let present = workspace.preserve(BEFORE_ROLLBACK).await?;
    require_owners(workspace.directory, Incoming::Trees { old: Some(&present), new: wanted }).await?;
    protection::check_rollback(&present, wanted).await?;
    let room = Room::for_rollback(workspace.directory, &present, wanted).await?;
    let outcome = workspace.roll_back(&present, wanted, RESULT).await;
    let released = room.release().await;
    let (result, amount) = outcome?;
    released?;
    workspace.require_still(&result).await.map(|()| amount)
}
