//! Treats the directories in which uploads and restores build their files as if they lay outside the watched tree.

use std::collections::BTreeMap;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::publication::UPLOADS_DIRECTORY;

use crate::diff::{Difference, diff_since, sort};
use crate::error::Result;
use crate::trash::STAGING;
use crate::tree::Tree;

/// The directories that are reported with all their contents, by path.
#[derive(Default)]
struct Subtrees(BTreeMap<Vec<u8>, InodeId>);

impl Subtrees {
    /// Returns whether a path is hidden, or lies below one of the directories.
    fn cover(&self, path: &[u8]) -> bool {
        is_hidden(path) || (0..path.len()).any(|at| path[at] == b'/' && self.0.contains_key(&path[..at]))
    }

    /// Returns everything below the directories, as additions.
    async fn contents(&self, tree: &Tree) -> Result<Vec<Difference>> {
        let mut all = Vec::new();
        for (path, top) in self.0.iter().filter(|(path, _)| !self.cover(path)) {
            for mut one in diff_since(None, &Tree { top: *top, ..tree.clone() }).await? {
                if let Some(below) = one.new.take().filter(|below| !is_hidden(below)) {
                    all.push(Difference { new: Some([&path[..], &below[..]].join(&b'/')), ..one });
                }
            }
        }
        Ok(all)
    }
}

fn is_hidden(path: &[u8]) -> bool {
    path.split(|byte| *byte == b'/').any(|name| name == UPLOADS_DIRECTORY.as_bytes() || name == STAGING.as_bytes())
}

/// Removes the hidden paths. What was moved out of them becomes added, and what was moved into them becomes removed.
pub(super) async fn omit(differences: &mut Vec<Difference>, old: &Tree, new: &Tree) -> Result<()> {
    let (mut left, mut arrived, mut has_grown) = (Subtrees::default(), Subtrees::default(), true);
    // A directory that was moved into or out of such a subtree must be reported in the same way.
    while std::mem::take(&mut has_grown) {
        for one in differences.iter().filter(|one| one.kind == NodeKind::Directory) {
            let (Some(from), Some(to)) = (&one.old, &one.new) else { continue };
            has_grown |= match (left.cover(from), arrived.cover(to)) {
                (true, false) => arrived.0.insert(to.clone(), one.inode).is_none(),
                (false, true) => left.0.insert(from.clone(), one.inode).is_none(),
                _ => false,
            };
        }
    }
    differences.retain_mut(|one| {
        // A modified file also stands for its other names.
        if one.kind == NodeKind::Directory || one.links <= Some(1) {
            one.old.take_if(|path| left.cover(path));
            one.new.take_if(|path| arrived.cover(path));
        }
        one.old.is_some() || one.new.is_some()
    });
    differences.extend(left.contents(old).await?.into_iter().map(|one| Difference { old: one.new, new: None, ..one }));
    differences.extend(arrived.contents(new).await?);
    sort(differences);
    Ok(())
}
