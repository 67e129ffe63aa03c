//! Tells what an interrupted transfer has left in a directory from what others have changed there since.
//!
//! The cluster does not record who has changed a file. A change therefore counts as the transfer's own if it concerns a
//! name that the transfer had to change.

use std::collections::HashSet;

use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::snapshots::VisibleSnapshot;

use crate::change::{Change, Each};
use crate::diff::{Difference, diff};
use crate::error::Result;
use crate::producer::{Data, produce};
use crate::room::Incoming;
use crate::target::STAGING_PREFIX;
use crate::tree::Tree;

/// Returns whether the transfer that has left `marker` explains all differences between that snapshot and `present`.
/// `incoming` are the changes that it had to apply to `base`.
pub(crate) async fn explains(
    marker: &VisibleSnapshot,
    base: &Tree,
    present: &Tree,
    mut incoming: Incoming<'_>,
) -> Result<bool> {
    let begun = Tree { snapshot: marker.id, ..present.clone() };
    let mut unexplained = changed_names(&diff(&begun, present).await?);
    let mut explain = Each(|change: Change| {
        if let Some(place) = change.action.place() {
            unexplained.remove(place.name.as_bytes());
        }
        Ok(())
    });
    produce(Some(&begun), base, Data::Measured, &mut explain).await?;
    incoming.push_to(Data::Measured, &mut explain).await?;
    Ok(unexplained.is_empty())
}

/// Returns the last names of the paths that differ, except for the top and the staging directory.
fn changed_names(differences: &[Difference]) -> HashSet<Vec<u8>> {
    let unlinked: HashSet<_> = differences.iter().filter(|one| one.old.is_some()).map(|one| one.inode).collect();
    // The source may know a modified file by another one of its names.
    let has_other_name = |one: &Difference| {
        one.kind != NodeKind::Directory && one.links.is_some_and(|links| links > 1 || unlinked.contains(&one.inode))
    };
    let paths = differences.iter().filter(|one| !has_other_name(one)).flat_map(|one| one.old.iter().chain(&one.new));
    let paths = paths.filter(|path| *path != b"." && !path.starts_with(STAGING_PREFIX.as_bytes()));
    paths.filter_map(|path| path.rsplit(|byte| *byte == b'/').next()).map(<[u8]>::to_vec).collect()
}
