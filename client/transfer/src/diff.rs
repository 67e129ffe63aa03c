//! Lists the differences between two trees by path.

use std::collections::{BTreeSet, HashMap, HashSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{NewNode, NodeKind};

use crate::change::{Action, Change, Each, Place};
use crate::error::Result;
use crate::producer::{Data, produce};
use crate::tree::Tree;

/// A name that was added, removed or renamed, or an inode that was modified. Paths are relative to the top, whose own
/// path is `.`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The path in the old tree, if the name was removed or renamed.
    pub old: Option<Vec<u8>>,
    /// The path in the new tree, unless the name was removed.
    pub new: Option<Vec<u8>>,
    /// The file type.
    pub kind: NodeKind,
    /// Whether the data, the entries or the attributes of the inode at the new path have changed.
    pub is_modified: bool,
}

/// Returns the differences between two snapshots of a directory, ordered by path. Either snapshot may be the older one.
pub async fn diff(old: &Tree, new: &Tree) -> Result<Vec<Difference>> {
    let (mut removed, mut created) = (HashMap::<InodeId, Vec<(Place, NodeKind)>>::new(), HashSet::new());
    let (mut names, mut modified) = (Vec::new(), Vec::new());
    let collect = |Change { inode, action }| {
        match action {
            Action::Remove { place, kind, .. } => removed.entry(inode).or_default().push((place, kind)),
            Action::Link { place, kind } => {
                let from = removed.get_mut(&inode).and_then(Vec::pop).map(|(from, _)| from);
                names.push((from, Some(place), kind));
            }
            Action::Create { place, node, .. } => {
                created.insert(inode);
                names.push((None, Some(place), kind_of(&node)));
            }
            Action::Finish(metadata) if !created.contains(&inode) => modified.push((inode, metadata.kind)),
            Action::Identify(_) | Action::Write { .. } | Action::Finish(_) => {}
        }
        Ok(())
    };
    produce(Some(old), new, Data::Omitted, &mut Each(collect)).await?;
    names.extend(removed.into_values().flatten().map(|(place, kind)| (Some(place), None, kind)));

    let before = BTreeSet::from_iter(names.iter().flat_map(|name| &name.0).map(|place| place.parent));
    let mut after = BTreeSet::from_iter(names.iter().flat_map(|name| &name.1).map(|place| place.parent));
    after.extend(modified.iter().map(|(inode, _)| *inode));
    let (mut old_places, mut new_places) = (HashMap::new(), HashMap::new());
    futures::try_join!(old.find_ancestors(before, &mut old_places), new.find_ancestors(after, &mut new_places))?;

    let mut differences = Vec::from_iter(names.into_iter().map(|(from, to, kind)| Difference {
        old: from.map(|place| path(&place, &old_places)),
        new: to.map(|place| path(&place, &new_places)),
        kind,
        is_modified: false,
    }));
    for (inode, kind) in modified {
        let path = new_places.get(&inode).map_or_else(|| b".".to_vec(), |place| path(place, &new_places));
        differences.push(Difference { old: None, new: Some(path), kind, is_modified: true });
    }
    differences.sort_by_cached_key(|one| (one.new.clone().or(one.old.clone()), one.new.is_some(), one.is_modified));
    Ok(differences)
}

fn path(place: &Place, places: &HashMap<InodeId, Place>) -> Vec<u8> {
    let upwards = std::iter::successors(Some(place), |place| places.get(&place.parent));
    let mut names = Vec::from_iter(upwards.map(|place| place.name.as_bytes()));
    names.reverse();
    names.join(&b'/')
}

fn kind_of(node: &NewNode) -> NodeKind {
    match node {
        NewNode::File => NodeKind::File,
        NewNode::Directory => NodeKind::Directory,
        NewNode::Symlink(_) => NodeKind::Symlink,
        NewNode::Fifo => NodeKind::Fifo,
        NewNode::Socket => NodeKind::Socket,
        NewNode::CharDevice(_) => NodeKind::CharDevice,
        NewNode::BlockDevice(_) => NodeKind::BlockDevice,
    }
}
