//! Lists the directories of a subtree without recursion. The caller decides which subdirectories are entered.

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use crate::error::Result;
use crate::tree::{Entry, Tree};
use crate::window::for_all;

/// One directory is listed at a time for this many request slots of a session.
const SLOTS_PER_DIRECTORY: u16 = 2;

/// The directories that remain to be listed.
pub(super) struct Walk {
    tree: Tree,
    /// The directories with the cookies of their next pages. The newest is listed first, which keeps the list short.
    pending: Vec<(InodeId, u64)>,
}

impl Walk {
    pub(super) fn new(tree: &Tree) -> Self {
        Self { tree: tree.clone(), pending: Vec::new() }
    }

    pub(super) fn enter(&mut self, directory: InodeId) {
        self.pending.push((directory, 0));
    }

    /// Returns a page of entries from each of several directories, and the directories that have no further entries.
    pub(super) async fn next(&mut self) -> Result<Option<(Vec<Entry>, Vec<InodeId>)>> {
        let count = usize::from(tunables().session_slots / SLOTS_PER_DIRECTORY);
        let directories = self.pending.split_off(self.pending.len().saturating_sub(count));
        let pages = for_all(directories, |(directory, after)| {
            let tree = self.tree.clone();
            async move { Ok((directory, tree.entries(directory, after).await?)) }
        })
        .await?;
        if pages.is_empty() {
            return Ok(None);
        }
        let (mut entries, mut complete) = (Vec::new(), Vec::new());
        for (directory, (page, next)) in pages {
            entries.extend(page);
            match next {
                Some(after) => self.pending.push((directory, after)),
                None => complete.push(directory),
            }
        }
        Ok(Some((entries, complete)))
    }
}
