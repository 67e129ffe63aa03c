//! Checks, before anything is changed, that no immutable or append-only inode of a destination would have to change.
//! The metadata servers would refuse such a change in any case, but only after others have been made.

use std::collections::{BTreeSet, HashMap};

use cairn_proto::ids::InodeId;
use cairn_runtime::boxed;

use crate::change::{Action, Change, Each};
use crate::error::{Error, Result};
use crate::paths;
use crate::producer::{Data, produce};
use crate::room::Incoming;
use crate::tree::Tree;
use crate::window::for_all;

/// Checks the top of a destination, whose attributes every copy sets.
pub(crate) async fn check_top(present: &Tree) -> Result<()> {
    check_inode(present.clone(), present.top).await
}

/// Checks the return from `present` to `wanted`, which are snapshots of the destination.
#[boxed]
pub(crate) async fn check_rollback(present: &Tree, wanted: &Tree) -> Result<()> {
    let mut changed = BTreeSet::new();
    let mut sink = Each(|change: Change| {
        changed.insert(change.inode);
        Ok(())
    });
    produce(Some(present), wanted, Data::Omitted, &mut sink).await?;
    check_inodes(present, changed).await
}

/// Checks the changes of an incremental transfer, which will be applied to the destination's snapshot `base`.
pub(crate) async fn check_incoming(present: &Tree, base: &Tree, mut incoming: Incoming<'_>) -> Result<()> {
    let (mut places, mut changed) = (HashMap::new(), BTreeSet::new());
    let mut sink = Each(|Change { inode, action }| {
        if let Action::Identify(place) | Action::Remove { place, .. } = &action {
            places.entry(inode).or_insert_with(|| place.clone());
        }
        if places.contains_key(&inode) && !matches!(action, Action::Identify(_)) {
            changed.insert(inode);
        }
        Ok(())
    });
    incoming.push_to(Data::Measured, &mut sink).await?;
    let found = base.translate(incoming.top(), Vec::from_iter(places)).await?;
    check_inodes(present, changed.iter().filter_map(|inode| found.get(inode)).map(|(own, _)| *own).collect()).await
}

/// Skips the inodes that the destination does not have. Their copies will have no flags.
async fn check_inodes(present: &Tree, inodes: BTreeSet<InodeId>) -> Result<()> {
    let mut existing = BTreeSet::from_iter(present.locate(inodes).await?.into_keys());
    existing.insert(present.top);
    for_all(Vec::from_iter(existing), |inode| check_inode(present.clone(), inode)).await.map(drop)
}

async fn check_inode(tree: Tree, inode: InodeId) -> Result<()> {
    if !tree.flags(inode).await?.any() {
        return Ok(());
    }
    let path = if inode == tree.top { "the destination".to_owned() } else { paths::name_in(&tree, inode).await };
    Err(Error::Protected { path })
}
