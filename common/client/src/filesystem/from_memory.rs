//! Serves requests from memory, on the thread that read the request, as far as the leases allow. Also computes the TTLs
//! for which the kernel may cache the replies. A result of `None` means that the request must go to the cluster.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::ClientError;
use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::mode::CAPABILITY_XATTR;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, OpenMode};

use super::Filesystem;
use super::xattrs::check_name;
use crate::lease::{KnownName, ListingEntries};
use crate::open_files::{FileInner, FileState, OpenReference};

/// The cached result of a lookup, with the TTLs for the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedName {
    /// The attributes of the inode that the name refers to, or `None` if the name does not exist.
    pub attributes: Option<Attributes>,
    /// The TTL of the attributes.
    pub attribute_ttl: Duration,
    /// The TTL of the directory entry.
    pub name_ttl: Duration,
}

/// Confirms that a file may be opened without a request to the cluster.
pub(crate) struct OpensFromMemory {
    /// The file's attributes, if they were read for that decision.
    pub(crate) attributes: Option<Attributes>,
}

impl Filesystem {
    /// Returns the cached result of a lookup, with TTLs.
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

    /// Returns the cached attributes of an inode, with their TTL.
    pub fn cached_attributes(&self, inode: InodeId) -> Option<(Attributes, Duration)> {
        if self.files.is_in_use(inode) {
            let shown = self.try_attributes(inode)?;
            return Some((shown, self.attribute_ttl_of(&shown)));
        }
        // If an application opens the file from now on, the kernel itself sees what that application does.
        let (attributes, ttl) = self.leases.read_cached(|cache, time| {
            let attributes = cache.attributes(inode, time)?;
            Some((attributes, cache.attribute_ttl(inode, time)))
        })?;
        self.leases.hit();
        Some((attributes, self.unless_unleased(inode, ttl)))
    }

    /// Returns the attributes of the inode that a name refers to, or `NotFound` if the name is known not to exist.
    pub fn try_lookup(&self, parent: InodeId, name: &Name) -> Option<Result<Attributes, ClientError>> {
        match self.leases.read_cached(|cache, time| cache.name(parent, name, time))? {
            KnownName::Absent => {
                self.leases.hit();
                Some(Err(FsError::NotFound.into()))
            }
            KnownName::Present(inode) => self.try_attributes(inode).map(Ok),
        }
    }

    /// Returns the attributes of an inode, including the effects of uncommitted writes.
    pub fn try_attributes(&self, inode: InodeId) -> Option<Attributes> {
        if let Some(file) = self.files.get(inode) {
            return self.try_attributes_of(&file);
        }
        let attributes = self.leases.read_cached(|cache, time| cache.attributes(inode, time))?;
        self.leases.hit();
        Some(attributes)
    }

    /// Like [`Self::try_attributes`], for a file that is in use.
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

    /// Returns whether the exclusive lease allows requests to be served from a file's known state. It does not while a
    /// mutation of the file is in flight, because other clients see its effects as soon as the leader has applied it.
    pub(super) fn may_answer_exclusively(&self, inode: InodeId, inner: &FileInner) -> bool {
        inner.exclusive_lease.may_answer(&self.leases.time()) && !self.leases.lock().has_unpredicted_mutation(inode)
    }

    /// Returns the target of a symlink.
    pub fn try_read_link(&self, inode: InodeId) -> Option<Bytes> {
        let target = self.leases.read_cached(|cache, time| cache.target(inode, time))?;
        self.leases.hit();
        Some(target)
    }

    /// Returns an extended attribute, or the error that explains why there is none.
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

    /// Returns whether the kernel may cache an access control list that it is about to receive. A `value` of `None`
    /// means that the inode has no list. From then on, a recall invalidates the kernel's copy.
    pub fn let_kernel_cache_acl(&self, inode: InodeId, name: &[u8], value: Option<&Bytes>) -> bool {
        self.leases
            .read_cached(|cache, time| Some(cache.let_kernel_cache_acl(inode, name, value, time)))
            .unwrap_or(false)
    }

    /// Returns whether a lease covers the pages of a file that the kernel fills now. Such pages are invalidated when
    /// the lease ends.
    pub fn covers_pages(&self, inode: InodeId) -> bool {
        let shared = self.leases.read_cached(|cache, time| cache.attributes(inode, time)).is_some();
        shared
            || self.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.covers_pages(&self.leases.time()))
    }

    /// Returns the TTL for attributes that the kernel receives now. It is zero if they are not leased, or are being
    /// changed or recalled. The TTL counts from this call, so a reply that is sent much later must be invalidated.
    pub fn attribute_ttl(&self, inode: InodeId) -> Duration {
        if let Some(file) = self.files.get(inode) {
            let time = self.leases.time();
            let inner = file.lock();
            // Bytes that an unbuffered write has not committed yet must not be visible.
            if !inner.is_clean() && !inner.exclusive_lease.may_buffer(&time) {
                return Duration::ZERO;
            }
        }
        let ttl = self.leases.read_cached(|cache, time| Some(cache.attribute_ttl(inode, time))).unwrap_or_default();
        self.unless_unleased(inode, ttl)
    }

    /// Returns `ttl`, or zero while the kernel has pages of the file that no lease covers. Must be called after the
    /// leases have been read, so that the lease covers all later READs.
    fn unless_unleased(&self, inode: InodeId, ttl: Duration) -> Duration {
        if ttl.is_zero() || self.has_unleased_pages(inode) { Duration::ZERO } else { ttl }
    }

    /// Returns the TTL for attributes that were read earlier. It is zero unless they are still current.
    pub fn attribute_ttl_of(&self, shown: &Attributes) -> Duration {
        // The TTL is computed before the comparison. If the attributes have changed since they were read, a later
        // recall would not apply to these ones. This order also ensures that the lease covers all later READs.
        let ttl = self.attribute_ttl(shown.inode);
        let current = !ttl.is_zero() && self.try_attributes(shown.inode).as_ref() == Some(shown);
        if current { ttl } else { Duration::ZERO }
    }

    /// Returns, for a range of directory entries, each entry's cached attributes and the kernel's TTL for its name and
    /// attributes.
    pub fn cached_entries(
        &self,
        directory: InodeId,
        entries: &ListingEntries,
        places: Range<usize>,
    ) -> Vec<(Option<Attributes>, Duration)> {
        let wanted = &entries[places.clone()];
        // Files in use have newer state than the lease cache. Files that are opened after this point need no check,
        // because the kernel itself sees what the application does with them.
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

    /// Returns the TTL for a directory entry that refers to this inode, or for a negative entry.
    pub fn name_ttl(&self, parent: InodeId, name: &Name, stands_for: Option<InodeId>) -> Duration {
        let known = stands_for.map_or(KnownName::Absent, KnownName::Present);
        self.leases.read_cached(|cache, time| Some(cache.name_ttl(parent, name, known, time))).unwrap_or_default()
    }

    /// Records that the kernel has dropped an inode. This is only a hint, because the kernel may already have looked it
    /// up again.
    pub fn kernel_forgot(self: &Arc<Self>, inode: InodeId) {
        self.unlinked.forget(inode);
        if self.leases.lock().unused(inode) {
            // If the kernel has cached the access control lists again, no recall would invalidate them from now on.
            let kernel = self.kernel();
            self.runtime.spawn(async move { kernel.invalidate_acls(inode) });
        }
        self.forgot_pages(inode);
    }

    /// Returns `Some` if a file may be opened without a request to the cluster. Reading requires a lease of any kind or
    /// an existing registration, and writing requires an existing registration.
    pub(crate) fn opens_from_memory(&self, reference: &OpenReference) -> Option<OpensFromMemory> {
        let time = self.leases.time();
        let file = reference.file();
        let registered = match file.registering.try_lock() {
            // The lock prevents a concurrent release, and any later release sees the reference.
            Ok(_guard) => file.lock().registration(reference.mode()).registered,
            // The registration may be in the process of being released. Until that completes, it hides a new reader
            // from an unlink.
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
