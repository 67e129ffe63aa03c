//! Tracks the invalidations of the kernel's caches that recalls have in progress. The first of two overlapping recalls
//! takes the record of what the kernel has cached. The second must not conclude that there is nothing to invalidate,
//! because a mutation may be waiting for its acknowledgment alone.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

use crate::lease::KernelCached;

/// For each inode, what is being invalidated, and by how many recalls.
#[derive(Debug, Default)]
pub(super) struct Invalidations(Mutex<BTreeMap<InodeId, (KernelCached, usize)>>);

/// The invalidation of one recall, which ends when this value is dropped.
pub(super) struct Invalidation<'a> {
    all: &'a Invalidations,
    inode: InodeId,
    /// What the recall must invalidate.
    pub(super) cached: KernelCached,
}

impl Invalidations {
    /// Begins an invalidation. The lease cache must have been locked ever since it returned `taken`.
    pub(super) fn begin(&self, inode: InodeId, taken: KernelCached) -> Invalidation<'_> {
        let mut all = self.0.lock();
        let (cached, recalls) = all.entry(inode).or_default();
        cached.attributes |= taken.attributes;
        cached.names |= taken.names;
        cached.acls |= taken.acls;
        *recalls += 1;
        Invalidation { all: self, inode, cached: *cached }
    }
}

impl Drop for Invalidation<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut entry) = self.all.0.lock().entry(self.inode) {
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recall_repeats_only_an_unfinished_invalidation_of_its_inode() {
        let (all, nothing) = (Invalidations::default(), KernelCached::default());
        let names = KernelCached { names: true, ..nothing };
        let first = all.begin(InodeId(1), names);
        assert_eq!(all.begin(InodeId(1), nothing).cached, names);
        assert_eq!(all.begin(InodeId(2), nothing).cached, nothing);
        drop(first);
        assert_eq!(all.begin(InodeId(1), nothing).cached, nothing);
    }
}
