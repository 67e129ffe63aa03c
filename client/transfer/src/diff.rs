//! Lists the differences between two trees by path.

use std::collections::{BTreeSet, HashMap};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{NewNode, NodeKind};

use crate::change::{Action, Change, Each, Place};
use crate::delta::Delta;
use crate::error::Result;
use crate::producer::{Data, produce_from};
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
    /// The inode.
    pub inode: InodeId,
    /// The link count of a modified inode, which is listed under only one of its names.
    pub links: Option<u32>,
}

/// Returns the differences between two snapshots of a directory, ordered by path. Either snapshot may be the older one.
pub async fn diff(old: &Tree, new: &Tree) -> Result<Vec<Difference>> {
    diff_since(Some(old), new).await
}

/// Works like [`diff`]. Without an old tree, everything below the top counts as added.
pub(crate) async fn diff_since(old: Option<&Tree>, new: &Tree) -> Result<Vec<Difference>> {
    let mut delta = Delta::since(old, new).await?;
    let modified =
        Vec::from_iter(std::mem::take(&mut delta.modified).iter().map(|(_, now)| (now.inode, now.kind, now.links)));
    let (mut removed, mut names) = (HashMap::<InodeId, Vec<(Place, NodeKind)>>::new(), Vec::new());
    let collect = |Change { inode, action }| {
        match action {
            Action::Remove { place, kind, .. } => removed.entry(inode).or_default().push((place, kind)),
            Action::Link { place, kind } => {
                let from = removed.get_mut(&inode).and_then(Vec::pop).map(|(from, _)| from);
                names.push((from, Some(place), kind, inode));
            }
            Action::Create { place, node, .. } => names.push((None, Some(place), kind_of(&node), inode)),
            Action::Identify(_) | Action::Write { .. } | Action::Finish(_) => {}
        }
        Ok(())
    };
    produce_from(delta, old, new, Data::Omitted, &mut Each(collect)).await?;
    for (inode, places) in removed {
        names.extend(places.into_iter().map(|(place, kind)| (Some(place), None, kind, inode)));
    }

    let before = BTreeSet::from_iter(names.iter().flat_map(|name| &name.0).map(|place| place.parent));
    let mut after = BTreeSet::from_iter(names.iter().flat_map(|name| &name.1).map(|place| place.parent));
    after.extend(modified.iter().map(|(inode, ..)| *inode));
    let (mut old_places, mut new_places) = (HashMap::new(), HashMap::new());
    // Without an old tree, there is no old name to find.
    let old = old.unwrap_or(new);
    futures::try_join!(old.find_ancestors(before, &mut old_places), new.find_ancestors(after, &mut new_places))?;

    let mut differences = Vec::from_iter(names.into_iter().map(|(from, to, kind, inode)| Difference {
        old: from.map(|place| path(&place, &old_places)),
        new: to.map(|place| path(&place, &new_places)),
        kind,
        is_modified: false,
        inode,
        links: None,
    }));
    for (inode, kind, links) in modified {
        let path = new_places.get(&inode).map_or_else(|| b".".to_vec(), |place| path(place, &new_places));
        differences.push(Difference { old: None, new: Some(path), kind, is_modified: true, inode, links: Some(links) });
    }
    sort(&mut differences);
    Ok(differences)
}

/// Orders differences by path. At one path, a removal comes first and a modification last.
pub(crate) fn sort(differences: &mut [Difference]) {
    fn key(one: &Difference) -> (Option<&Vec<u8>>, bool, bool) {
        (one.new.as_ref().or(one.old.as_ref()), one.new.is_some(), one.is_modified)
    }
    differences.sort_unstable_by(|one, other| key(one).cmp(&key(other)));
}

pub(crate) fn path(place: &Place, places: &HashMap<InodeId, Place>) -> Vec<u8> {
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
