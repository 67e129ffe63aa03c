//! Keeps the last known attributes of directories, symlinks and special files that the lease cache does not hold. The
//! cluster deletes such an inode with its last name, even if applications still use the inode. The client then serves
//! these attributes. Regular files need no entry, because the cluster keeps a regular file for as long as it is open.
//!
//! The kernel sends no FORGET for an inode that it never cached, and a FORGET can arrive after a new lookup of its inode.
//! The client therefore asks the kernel whether each new or forgotten inode is cached, and removes the entry if not.
//! The newest entries are left for a later check.

use std::collections::{BTreeMap, VecDeque};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};

/// The last known attributes of inodes that are not regular files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LastAttributes {
    entries: BTreeMap<InodeId, Entry>,
    /// The inodes about which the kernel has not been asked yet, oldest first.
    unchecked: VecDeque<InodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    attributes: Attributes,
    is_unchecked: bool,
}

impl LastAttributes {
    /// Keeps the attributes, unless they belong to a regular file.
    pub fn keep(&mut self, attributes: Attributes) {
        if attributes.kind == NodeKind::File {
            return;
        }
        let before = self.entries.insert(attributes.inode, Entry { attributes, is_unchecked: true });
        if before.is_none_or(|before| !before.is_unchecked) {
            self.unchecked.push_back(attributes.inode);
        }
    }

    pub(super) fn get(&self, inode: InodeId) -> Option<Attributes> {
        self.entries.get(&inode).map(|entry| entry.attributes)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Attributes> {
        self.entries.values().map(|entry| entry.attributes)
    }

    /// Records a FORGET, after which the kernel must be asked again.
    pub(super) fn forgotten(&mut self, inode: InodeId) {
        self.get(inode).into_iter().for_each(|attributes| self.keep(attributes));
    }

    /// Returns the inodes about which the caller must ask the kernel. The `spared` newest inodes are left for later.
    pub fn take_unchecked(&mut self, spared: usize) -> Vec<InodeId> {
        let oldest = self.unchecked.drain(..self.unchecked.len().saturating_sub(spared));
        oldest
            .filter(|inode| self.entries.get_mut(inode).is_some_and(|entry| std::mem::take(&mut entry.is_unchecked)))
            .collect()
    }

    /// Removes the entry of an inode that was not in the kernel's cache. The entry stays if it was renewed after
    /// [`Self::take_unchecked`], because the kernel may have looked up the inode after the caller's check.
    pub fn remove_unused(&mut self, inode: InodeId) {
        if self.entries.get(&inode).is_some_and(|entry| !entry.is_unchecked) {
            self.entries.remove(&inode);
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::clock::Timestamp;

    use super::*;
    use crate::samples::attributes_at;

    fn attributes(inode: u64, kind: NodeKind) -> Attributes {
        attributes_at(InodeId(inode), kind, Timestamp::default())
    }

    #[test]
    fn only_old_entries_that_the_kernel_does_not_use_are_removed() {
        let mut last = LastAttributes::default();
        last.keep(attributes(9, NodeKind::File));
        for inode in [1, 2, 2, 3, 4, 5] {
            last.keep(attributes(inode, NodeKind::Directory));
        }
        assert!(last.take_unchecked(5).is_empty());
        last.forgotten(InodeId(4));
        assert_eq!(last.take_unchecked(1), [1, 2, 3, 4].map(InodeId));
        // The kernel knows inode 1, and looks up inode 3 after it was asked.
        last.keep(attributes(3, NodeKind::Directory));
        last.remove_unused(InodeId(2));
        last.remove_unused(InodeId(3));
        last.remove_unused(InodeId(4));
        last.forgotten(InodeId(1));
        last.forgotten(InodeId(2));
        assert_eq!(Vec::from_iter(last.entries.keys().copied()), [1, 3, 5].map(InodeId));
        assert_eq!(last.take_unchecked(0), [5, 3, 1].map(InodeId));
    }
}
