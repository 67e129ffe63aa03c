//! Clones and rolls back within one cluster. The copies share all blocks with the snapshot.

use cairn_proto::ids::{SnapshotId, SnapshotUuid};

use crate::applier::Applier;
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::producer::{Data, produce};
use crate::progress::{Amount, Progress, Stage};
use crate::snapshot_admin::SnapshotAdmin;
use crate::tree::Tree;

/// Copies a tree into an empty directory of the same cluster. The directory gets the attributes of the tree's top.
pub async fn clone(source: &Tree, destination: &Directory, progress: &Progress) -> Result<Amount> {
    let attributes = destination.attributes().await?;
    if attributes.size > 0 {
        return Err(Error::NotEmpty);
    }
    progress.begin(Stage::Copying, None);
    let mut applier = Applier::new(destination, source.top, None);
    applier.stop_inheritance(attributes).await?;
    let pushed = produce(None, source, Data::Shared, &mut progress.counting(&mut applier)).await;
    applier.finish(pushed).await.map(|()| progress.status().done)
}

/// Returns a directory to its state in one of its snapshots. First takes a snapshot of the present state, and returns
/// the name of that snapshot.
pub async fn roll_back(
    directory: &Directory,
    snapshot: SnapshotId,
    admin: &dyn SnapshotAdmin,
    progress: &Progress,
) -> Result<(String, Amount)> {
    if !directory.own_snapshots().await?.iter().any(|own| own.id == snapshot) {
        return Err(Error::Unrelated);
    }
    let name = directory.unused_name("before-rollback-").await?;
    let present = directory.at(admin.create(directory.inode, &name, SnapshotUuid::random()).await?);
    progress.begin(Stage::RollingBack, None);
    let (mut applier, wanted) =
        (Applier::new(directory, directory.inode, Some(present.clone())), directory.at(snapshot));
    let pushed = produce(Some(&present), &wanted, Data::Shared, &mut progress.counting(&mut applier)).await;
    applier.finish(pushed).await.map(|()| (name, progress.status().done))
}
