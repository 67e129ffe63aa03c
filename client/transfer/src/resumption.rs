//! Tells what an interrupted transfer has left in a directory from what others have changed there since.
//!
//! The cluster does not record who has changed a file. A change therefore counts as the transfer's own if it concerns a
//! path or a file that the transfer had to change.

use std::collections::{HashMap, HashSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::snapshots::VisibleSnapshot;

use crate::change::{Action, Change, Each, Place};
use crate::diff::diff;
use crate::equality::are_equal;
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
    let (mut copy, differences) = (Touched::by(incoming).await?, diff(&begun, present).await?);
    // Without a rollback, files that equal those of the base stay, even if they have other inode numbers.
    let start = if are_equal(base, &begun).await? { &begun } else { base };
    let identified = start.translate(copy.top, std::mem::take(&mut copy.identified)).await?;
    // A modified file is listed under only one of its names, and the changes may know it by another.
    let mut inodes: HashSet<_> = rollback.entries.values().flatten().copied().collect();
    inodes.extend(identified.into_values().map(|(inode, _)| inode));
    // Below a directory that the rollback has moved, the copy knows an entry by another path.
    let names = copy.entries.keys().filter(|_| rollback.moves_directory).map(|(_, name)| name.as_slice());
    let names: HashSet<&[u8]> = names.collect();
    let has_name = |path: &[u8]| path.rsplit(|byte| *byte == b'/').next().is_some_and(|name| names.contains(name));
    let others = differences.iter().filter(|one| !(one.is_modified && inodes.contains(&one.inode)));
    let mut paths = others.flat_map(|one| one.old.iter().chain(&one.new));
    let is_internal = |path: &[u8]| path == b"." || path.starts_with(STAGING_PREFIX.as_bytes());
    Ok(paths.all(|path| is_internal(path) || rollback.has(path) || copy.has(path) || has_name(path)))
}

/// The entries that some changes concern, with their ancestors, both before and after the changes.
struct Touched {
    top: InodeId,
    entries: HashMap<(InodeId, Vec<u8>), Vec<InodeId>>,
    /// The places in the old tree of the inodes that the changes refer to.
    identified: Vec<(InodeId, Place)>,
    moves_directory: bool,
}

impl Touched {
    async fn by(mut changes: Incoming<'_>) -> Result<Self> {
        let (entries, identified) = Default::default();
        let mut touched = Self { top: changes.top(), entries, identified, moves_directory: false };
        let note = |Change { inode, action }| {
            touched.moves_directory |= matches!(action, Action::Link { kind: NodeKind::Directory, .. });
            if let Action::Identify(place) = &action {
                touched.identified.push((inode, place.clone()));
            }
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
