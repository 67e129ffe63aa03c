//! Tells what an interrupted transfer has left in a directory from what others have changed there since.
//!
//! The cluster does not record who has changed a file. A change therefore counts as the transfer's own if it concerns a
//! path that the transfer had to change.

use std::collections::{HashMap, HashSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::snapshots::VisibleSnapshot;

use crate::change::{Action, Change, Each};
use crate::diff::{Difference, diff};
use crate::error::Result;
use crate::producer::Data;
use crate::room::Incoming;
use crate::target::STAGING_PREFIX;
use crate::tree::Tree;

/// Returns whether the transfer that has left `marker` explains all differences between that snapshot and `present`.
/// `incoming` are the changes that it had to apply to `base`.
pub(crate) async fn explains(
    marker: &VisibleSnapshot,
    base: &Tree,
    present: &Tree,
    incoming: Incoming<'_>,
) -> Result<bool> {
    let begun = Tree { snapshot: marker.id, ..present.clone() };
    let rollback = Touched::by(Incoming::Trees { old: Some(&begun), new: base }).await?;
    let (copy, differences) = (Touched::by(incoming).await?, diff(&begun, present).await?);
    // Below a directory that the rollback has moved, the copy knows an entry by another path.
    let names = copy.entries.keys().filter(|_| rollback.moves_directory).map(|(_, name)| name.as_slice());
    let names: HashSet<&[u8]> = names.collect();
    let has_name = |path: &[u8]| path.rsplit(|byte| *byte == b'/').next().is_some_and(|name| names.contains(name));
    Ok(changed_paths(&differences).into_iter().all(|path| rollback.has(path) || copy.has(path) || has_name(path)))
}

/// The entries that some changes concern, with their ancestors, both before and after the changes.
struct Touched {
    top: InodeId,
    entries: HashMap<(InodeId, Vec<u8>), Vec<InodeId>>,
    moves_directory: bool,
}

impl Touched {
    async fn by(mut changes: Incoming<'_>) -> Result<Self> {
        let mut touched = Self { top: changes.top(), entries: HashMap::new(), moves_directory: false };
        let note = |Change { inode, action }| {
            touched.moves_directory |= matches!(action, Action::Link { kind: NodeKind::Directory, .. });
            if let Some(place) = action.place() {
                let inodes = touched.entries.entry((place.parent, place.name.as_bytes().to_vec())).or_default();
                inodes.extend((!inodes.contains(&inode)).then_some(inode));
            }
            Ok(())
        };
        changes.push_to(Data::Measured, &mut Each(note)).await?;
        Ok(touched)
    }

    /// Returns whether a path consists of such entries. Amid the changes, it can mix old and new ones.
    fn has(&self, path: &[u8]) -> bool {
        let mut reached = vec![self.top];
        for name in path.split(|byte| *byte == b'/') {
            let next = reached.iter().filter_map(|parent| self.entries.get(&(*parent, name.to_vec())));
            reached = next.flatten().copied().collect();
        }
        !reached.is_empty()
    }
}

/// Returns the paths that differ, except for the top and the staging directory.
fn changed_paths(differences: &[Difference]) -> Vec<&[u8]> {
    let unlinked: HashSet<_> = differences.iter().filter(|one| one.old.is_some()).map(|one| one.inode).collect();
    // The source may know a modified file by another one of its names.
    let has_other_name = |one: &Difference| {
        one.kind != NodeKind::Directory && one.links.is_some_and(|links| links > 1 || unlinked.contains(&one.inode))
    };
    let paths = differences.iter().filter(|one| !has_other_name(one)).flat_map(|one| one.old.iter().chain(&one.new));
    paths.filter(|path| *path != b"." && !path.starts_with(STAGING_PREFIX.as_bytes())).map(Vec::as_slice).collect()
}
