//! Answers from memory, on the thread that read the request, as far as leases allow that; and the TTLs with which the
//! kernel may cache them. `None`: the cluster has to answer.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_common::client::ClientError;
use cairn_common::ids::InodeId;
use cairn_common::mode::CAPABILITY_XATTR;
use cairn_common::name::Name;
use cairn_common::protocol::FsError;
use cairn_common::protocol::metadata::{Attributes, OpenMode};

use super::Filesystem;
use super::xattrs::check_name;
use crate::lease::{KnownName, ListingEntries};
use crate::open_files::{FileInner, FileState, OpenReference};

/// What is cached of a name, and the kernel's TTLs for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedName {
    /// Of the inode that it stands for; None: there is no such name.
    pub attributes: Option<Attributes>,
    /// For the attributes.
    pub attribute_ttl: Duration,
    /// For the name.
    pub name_ttl: Duration,
}

/// That a file may be opened without a request to the cluster.
pub(crate) struct OpensFromMemory {
    /// Its attributes, if they were looked at for that.
    pub(crate) attributes: Option<Attributes>,
}

impl Filesystem {
    /// What a name stands for, with TTLs.
    pub fn cached_name(&self, parent: InodeId, name: &Name) -> Option<CachedName> {
        let (known, name_ttl) = self.leases.read_cached(|cache, time| {
            let known = cache.name(parent, name, time)?;
            Some((known, cache.name_ttl(parent, name, known, time)))
        })?;
        let cached = match known {
            KnownName::Absent => {
                self.leases.hit();
                CachedName { attributes: None, attribute_ttl: Duration::ZERO, name_ttl }
            }
            KnownName::Present(inode) => {
                let (attributes, attribute_ttl) = self.cached_attributes(inode)?;
                CachedName { attributes: Some(attributes), attribute_ttl, name_ttl }
            }
        };
        Some(cached)
    }

    /// Attributes, with a TTL.
    pub fn cached_attributes(&self, inode: InodeId) -> Option<(Attributes, Duration)> {
        if self.files.is_in_use(inode) {
            let shown = self.try_attributes(inode)?;
            return Some((shown, self.attribute_ttl_of(&shown)));
        }
        // What a program that opens it from here on does, the kernel knows.
        let (attributes, ttl) = self.leases.read_cached(|cache, time| {
            let attributes = cache.attributes(inode, time)?;
            Some((attributes, cache.attribute_ttl(inode, time)))
        })?;
        self.leases.hit();
        Some((attributes, self.unless_unleased(inode, ttl)))
    }

    /// The inode of a name, or that there is none (`NotFound`).
    pub fn try_lookup(&self, parent: InodeId, name: &Name) -> Option<Result<Attributes, ClientError>> {
        match self.leases.read_cached(|cache, time| cache.name(parent, name, time))? {
            KnownName::Absent => {
                self.leases.hit();
                Some(Err(FsError::NotFound.into()))
            }
            KnownName::Present(inode) => self.try_attributes(inode).map(Ok),
        }
    }

    /// Attributes, with what is written and not committed.
    pub fn try_attributes(&self, inode: InodeId) -> Option<Attributes> {
        if let Some(file) = self.files.get(inode) {
            return self.try_attributes_of(&file);
        }
        let attributes = self.leases.read_cached(|cache, time| cache.attributes(inode, time))?;
        self.leases.hit();
        Some(attributes)
    }

    /// The same for a file in use.
    pub(crate) fn try_attributes_of(&self, file: &FileState) -> Option<Attributes> {
        let mut inner = file.lock();
        let known = match inner.certain().filter(|_| self.may_answer_exclusively(file.inode, &inner)) {
            Some(known) => known,
            None => {
                let leased = self.leases.read_cached(|cache, time| cache.attributes(file.inode, time))?;
                inner.merge(leased);
                leased
            }
        };
        self.leases.hit();
        Some(inner.shown(known))
    }

    /// Whether programs may be answered with what is known of a file because this mount holds its exclusive lease. Not
    /// while a local mutation of it is in flight: others see what that does as soon as the leader has made it.
    pub(super) fn may_answer_exclusively(&self, inode: InodeId, inner: &FileInner) -> bool {
        inner.exclusive_lease.may_answer(&self.leases.time()) && !self.leases.lock().has_unpredicted_mutation(inode)
    }

    /// The target of a symlink.
    pub fn try_read_link(&self, inode: InodeId) -> Option<Bytes> {
        let target = self.leases.read_cached(|cache, time| cache.target(inode, time))?;
        self.leases.hit();
        Some(target)
    }

    /// An extended attribute, or why there is none.
    pub fn try_xattr(&self, inode: InodeId, name: &[u8]) -> Option<Result<Bytes, ClientError>> {
        if let Err(error) = check_name(name) {
            return Some(Err(error.into()));
        }
        if let Some(file) = self.files.get(inode) {
            let inner = file.lock();
            let has_none = (name == CAPABILITY_XATTR && inner.no_capability)
                || inner.certain().is_some_and(|known| !known.xattrs.may_have(name));
            if has_none && self.may_answer_exclusively(inode, &inner) {
                return Some(Err(FsError::NoAttribute.into()));
            }
        }
        let value = self.leases.read_cached(|cache, time| cache.xattr(inode, name, time))?;
        self.leases.hit();
        Some(value.ok_or(ClientError::Fs(FsError::NoAttribute)))
    }

    /// Whether the kernel may cache an access control list that it is about to get (None: that there is none) until
    /// it is invalidated. From here on a recall does that.
    pub fn let_kernel_cache_acl(&self, inode: InodeId, name: &[u8], value: Option<&Bytes>) -> bool {
        self.leases
            .read_cached(|cache, time| Some(cache.let_kernel_cache_acl(inode, name, value, time)))
            .unwrap_or(false)
    }

    /// Whether pages of a file that the kernel fills now are under a lease, at whose end they fall.
    pub fn covers_pages(&self, inode: InodeId) -> bool {
        let shared = self.leases.read_cached(|cache, time| cache.attributes(inode, time)).is_some();
        shared
            || self.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.covers_pages(&self.leases.time()))
    }

    /// The TTL for attributes that the kernel gets now. Zero: they are not leased, or being changed or recalled. It
    /// counts from this call: an answer that is sent much later has to be invalidated.
    pub fn attribute_ttl(&self, inode: InodeId) -> Duration {
        if let Some(file) = self.files.get(inode) {
            let time = self.leases.time();
            let inner = file.lock();
            // Bytes that a synchronous write has not committed yet are nobody's business.
            if !inner.is_clean() && !inner.exclusive_lease.may_buffer(&time) {
                return Duration::ZERO;
            }
        }
        let ttl = self.leases.read_cached(|cache, time| Some(cache.attribute_ttl(inode, time))).unwrap_or_default();
        self.unless_unleased(inode, ttl)
    }

    /// A TTL of attributes, or none while the kernel has pages of the file that no lease covers. To be called after the
    /// leases were read: READs that come from there on come under the lease.
    fn unless_unleased(&self, inode: InodeId, ttl: Duration) -> Duration {
        if ttl.is_zero() || self.has_unleased_pages(inode) { Duration::ZERO } else { ttl }
    }

    /// The same for attributes that were read a while ago: they must be what would be answered now.
    pub fn attribute_ttl_of(&self, shown: &Attributes) -> Duration {
        // In this order: if they changed since they were read, a later recall would have been for others;
        // and READs that come from here on come under the lease.
        let ttl = self.attribute_ttl(shown.inode);
        let current = !ttl.is_zero() && self.try_attributes(shown.inode).as_ref() == Some(shown);
        if current { ttl } else { Duration::ZERO }
    }

    /// What is cached of some entries of a directory: attributes, and the kernel's TTL for the name and them.
    pub fn cached_entries(
        &self,
        directory: InodeId,
        entries: &ListingEntries,
        places: Range<usize>,
    ) -> Vec<(Option<Attributes>, Duration)> {
        let wanted = &entries[places.clone()];
        // Of these more is known than the lease cache has. What a program does with a file that it opens from here on
        // is not looked for: the kernel knows.
        let in_use = self.files.which_are_in_use(wanted.iter().map(|entry| entry.inode));
        let cached = self.leases.read_cached(|cache, time| Some(cache.listed(directory, entries, places, time)));
        let mut cached = cached.unwrap_or_default();
        for place in in_use {
            let (entry, cached) = (&wanted[place], &mut cached[place]);
            cached.0 = self.try_attributes(entry.inode);
            let ttl = cached.0.map_or(Duration::ZERO, |shown| self.attribute_ttl_of(&shown));
            cached.1 =
                if ttl.is_zero() { ttl } else { ttl.min(self.name_ttl(directory, &entry.name, Some(entry.inode))) };
        }
        for (entry, cached) in wanted.iter().zip(&mut cached) {
            cached.1 = self.unless_unleased(entry.inode, cached.1);
        }
        self.leases.hits(cached.iter().filter(|(attributes, _)| attributes.is_some()).count() as u64);
        cached
    }

    /// The same for a name that stands for this inode, or for none.
    pub fn name_ttl(&self, parent: InodeId, name: &Name, stands_for: Option<InodeId>) -> Duration {
        let known = stands_for.map_or(KnownName::Absent, KnownName::Present);
        self.leases.read_cached(|cache, time| Some(cache.name_ttl(parent, name, known, time))).unwrap_or_default()
    }

    /// The kernel has dropped an inode. It may have looked it up again by now, so this is a hint only.
    pub fn kernel_forgot(self: &Arc<Self>, inode: InodeId) {
        self.unlinked.forget(inode);
        if self.leases.lock().unused(inode) {
            // If it has access control lists of it again, no recall invalidates them from here on.
            let kernel = self.kernel();
            self.runtime.spawn(async move { kernel.invalidate_acls(inode) });
        }
        self.forgot_pages(inode);
    }

    /// Whether a referenced file may be opened without a request to the cluster (else None): for reading under a lease
    /// of any kind, for writing when it is registered already.
    pub(crate) fn opens_from_memory(&self, reference: &OpenReference) -> Option<OpensFromMemory> {
        let time = self.leases.time();
        let file = reference.file();
        let registered = match file.registering.try_lock() {
            // Nobody takes it away meanwhile, and from now on the reference is seen.
            Ok(_guard) => file.lock().registration(reference.mode()).registered,
            // The registration may be on its way out. Until it is gone, it hides a new reader from an unlink.
            Err(_) if file.lock().registration(reference.mode()).registered => return None,
            Err(_) => false,
        };
        let by_registration = match reference.mode() {
            OpenMode::Read => registered && time.shared_valid(),
            OpenMode::Write => registered && time.exclusive_valid(),
        };
        if by_registration {
            return Some(OpensFromMemory { attributes: None });
        }
        let attributes = if reference.mode() == OpenMode::Read { self.try_attributes_of(file) } else { None };
        let known = attributes.filter(|known| known.links > 0 && self.may_read_unregistered(known))?;
        Some(OpensFromMemory { attributes: Some(known) })
    }
}
