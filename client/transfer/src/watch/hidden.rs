//! Treats some paths as if they lay outside the watched tree: those that the user excludes, and the directories in
//! which uploads and restores build their files.

use std::collections::{BTreeMap, HashMap, HashSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::publication::UPLOADS_DIRECTORY;

use super::exclusion::Exclusion;
use crate::diff::{Difference, diff_since, sort};
use crate::error::Result;
use crate::metadata::Metadata;
use crate::trash::STAGING;
use crate::tree::Tree;

/// The directories that are reported with all their contents, by path.
struct Subtrees<'a> {
    tops: BTreeMap<Vec<u8>, InodeId>,
    excluded: &'a [Exclusion],
}

impl Subtrees<'_> {
    /// Returns whether a path is hidden, or lies below one of the directories.
    fn cover(&self, path: &[u8], kind: NodeKind) -> bool {
        is_hidden(self.excluded, path, kind)
            || (0..path.len()).any(|at| path[at] == b'/' && self.tops.contains_key(&path[..at]))
    }

    /// Returns everything below the directories, as additions.
    async fn contents(&self, tree: &Tree) -> Result<Vec<Difference>> {
        let mut all = Vec::new();
        for (path, top) in self.tops.iter().filter(|(path, _)| !self.cover(path, NodeKind::Directory)) {
            for mut one in diff_since(None, &Tree { top: *top, ..tree.clone() }).await? {
                let whole = one.new.take().map(|below| [&path[..], &below[..]].join(&b'/'));
                if whole.as_ref().is_some_and(|whole| !is_hidden(self.excluded, whole, one.kind)) {
                    all.push(Difference { new: whole, ..one });
                }
            }
        }
        Ok(all)
    }
}

fn is_excluded(excluded: &[Exclusion], path: &[u8], kind: NodeKind) -> bool {
    excluded.iter().any(|pattern| pattern.hides(path, kind == NodeKind::Directory))
}

fn is_hidden(excluded: &[Exclusion], path: &[u8], kind: NodeKind) -> bool {
    path.split(|byte| *byte == b'/').any(|name| name == UPLOADS_DIRECTORY.as_bytes() || name == STAGING.as_bytes())
        || is_excluded(excluded, path, kind)
}

/// Removes the hidden paths. What was moved out of them becomes added, and what was moved into them becomes removed.
pub(super) async fn omit(
    differences: &mut Vec<Difference>,
    excluded: &[Exclusion],
    old: &Tree,
    new: &Tree,
) -> Result<()> {
    let [mut left, mut arrived] = [(); 2].map(|()| Subtrees { tops: BTreeMap::new(), excluded });
    let mut has_grown = true;
    // A directory that was moved into or out of such a subtree must be reported in the same way.
    while std::mem::take(&mut has_grown) {
        for one in differences.iter().filter(|one| one.kind == NodeKind::Directory) {
            let (Some(from), Some(to)) = (&one.old, &one.new) else { continue };
            let (was_covered, is_covered) = (left.cover(from, one.kind), arrived.cover(to, one.kind));
            // A pattern with several names may hide other entries of a directory after its move.
            if was_covered || is_covered || excluded.iter().any(|pattern| !pattern.is_alike_below(from, to)) {
                has_grown |= !was_covered && left.tops.insert(from.clone(), one.inode).is_none();
                has_grown |= !is_covered && arrived.tops.insert(to.clone(), one.inode).is_none();
            }
        }
    }
    use_visible_names(differences, excluded, new).await?;
    differences.retain_mut(|one| {
        // A modified file also stands for its other names.
        if !has_other_names(one) {
            one.old.take_if(|path| left.cover(path, one.kind));
            one.new.take_if(|path| arrived.cover(path, one.kind));
        }
        one.old.is_some() || one.new.is_some()
    });
    differences.extend(left.contents(old).await?.into_iter().map(|one| Difference { old: one.new, new: None, ..one }));
    differences.extend(arrived.contents(new).await?);
    if !excluded.is_empty() && are_only_traces(differences, old, new).await? {
        differences.clear();
    }
    sort(differences);
    Ok(())
}

fn has_other_names(one: &Difference) -> bool {
    one.kind != NodeKind::Directory && one.links > Some(1)
}

/// Gives each modified file that is listed under an excluded name a visible one, or else no name. A snapshot can be
/// asked for only one name of a file, so this searches the visible tree.
async fn use_visible_names(differences: &mut [Difference], excluded: &[Exclusion], tree: &Tree) -> Result<()> {
    let is_affected = |one: &Difference| {
        has_other_names(one) && one.new.as_ref().is_some_and(|path| is_excluded(excluded, path, one.kind))
    };
    let mut wanted: HashSet<InodeId> = differences.iter().filter(|one| is_affected(one)).map(|one| one.inode).collect();
    let (mut found, mut pages) = (HashMap::new(), vec![(tree.top, Vec::<u8>::new(), 0)]);
    while !wanted.is_empty()
        && let Some((directory, prefix, after)) = pages.pop()
    {
        let (entries, next) = tree.entries(directory, after).await?;
        for entry in entries {
            let path = [&prefix[..], entry.place.name.as_bytes()].concat();
            match entry.kind {
                kind if is_hidden(excluded, &path, kind) => {}
                NodeKind::Directory => pages.push((entry.inode, [&path[..], &b"/"[..]].concat(), 0)),
                _ => found.extend(wanted.take(&entry.inode).map(|inode| (inode, path))),
            }
        }
        pages.extend(next.map(|after| (directory, prefix, after)));
    }
    for one in differences.iter_mut().filter(|one| is_affected(one)) {
        one.new = found.remove(&one.inode);
    }
    Ok(())
}

/// Returns whether all differences may be the traces that hidden entries leave in the times and sizes of directories.
/// Such an entry may have come and gone between the snapshots.
async fn are_only_traces(differences: &[Difference], old: &Tree, new: &Tree) -> Result<bool> {
    if !differences.iter().all(|one| one.is_modified && one.kind == NodeKind::Directory) {
        return Ok(false);
    }
    for one in differences {
        let (before, after) = futures::try_join!(old.metadata_of(one.inode), new.metadata_of(one.inode))?;
        if (Metadata { size: after.size, mtime: after.mtime, ..before }) != after {
            return Ok(false);
        }
    }
    Ok(true)
}
