//! What the kernel may have cached about inodes. The records include inodes that are not in the lease cache.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::tunables::tunables;

/// What the kernel may have cached about an inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KernelCached {
    /// Whether the kernel may have cached the attributes.
    pub attributes: bool,
    /// Whether the kernel may have cached positive or negative entries of this directory.
    pub names: bool,
    /// Whether the kernel may have cached the access control lists.
    pub acls: bool,
}

/// The lease cache's record of the kernel's caches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct KernelRecords {
    /// For each inode, the time until which the kernel may cache the attributes, and the time until which it may cache
    /// the directory entries.
    ttls: BTreeMap<InodeId, (Duration, Duration)>,
    /// The inodes for which the kernel may have cached access control lists (ACLs), or the fact that there are no ACLs.
    /// Unlike attributes, ACLs have no TTL. The kernel requests the ACLs again whenever it requests the attributes. For
    /// an open file, however, the kernel enforces the cached ACLs without sending any request.
    pub(super) acls: BTreeSet<InodeId>,
    /// The data version of the kernel's pages, for files that have left the lease cache while the kernel still had them.
    pub(super) pages: BTreeMap<InodeId, DataVersion>,
}

impl KernelRecords {
    pub(super) fn cached(&self, inode: InodeId, now: Duration) -> KernelCached {
        let (attributes, names) = self.ttls.get(&inode).copied().unwrap_or_default();
        KernelCached { attributes: attributes > now, names: names > now, acls: self.acls.contains(&inode) }
    }

    /// Removes all records of an inode, and returns what the kernel may have cached.
    pub(super) fn take(&mut self, inode: InodeId, now: Duration) -> KernelCached {
        let cached = self.cached(inode, now);
        self.ttls.remove(&inode);
        self.acls.remove(&inode);
        self.pages.remove(&inode);
        cached
    }

    /// Works like [`Self::take`] for a directory whose lease continues to cover its ACLs and some of its entries.
    pub(super) fn take_attributes(&mut self, inode: InodeId, now: Duration) -> KernelCached {
        let cached = KernelCached { acls: false, ..self.cached(inode, now) };
        self.ttls.entry(inode).and_modify(|(attributes, _)| *attributes = Duration::ZERO);
        cached
    }

    /// Removes all records except those of pages, and returns what the kernel may have cached.
    pub(super) fn take_all(&mut self, now: Duration) -> Vec<(InodeId, KernelCached)> {
        let inodes: BTreeSet<InodeId> = self.ttls.keys().chain(&self.acls).copied().collect();
        let cached = inodes.into_iter().map(|inode| (inode, self.cached(inode, now)));
        let cached = cached.filter(|(_, cached)| *cached != KernelCached::default()).collect();
        (self.ttls, self.acls) = Default::default();
        cached
    }

    /// Returns the TTLs of an inode for an update. Expired TTLs are removed if there are more than `most`.
    pub(super) fn ttls_of(&mut self, inode: InodeId, most: usize, now: Duration) -> &mut (Duration, Duration) {
        if self.ttls.len() > most {
            self.ttls.retain(|_, (attributes, names)| *attributes > now || *names > now);
        }
        self.ttls.entry(inode).or_default()
    }

    /// Remembers the version of a file's pages if there is room for that.
    pub(super) fn keep_pages(&mut self, inode: InodeId, version: Option<DataVersion>) {
        if self.pages.len() < tunables().evicted_page_versions {
            self.pages.extend(version.map(|version| (inode, version)));
        }
    }
}
