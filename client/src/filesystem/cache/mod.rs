//! Serves requests from memory, on the thread that read the request, as far as the leases allow. Also computes the TTLs
//! for which the kernel may cache the replies. A result of `None` means that the request must go to the cluster.

mod granted;
pub(super) mod listed_files;
pub mod pages;
mod recent_recalls;
pub mod repeated_calls;
mod unlinked_inodes;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::{FLAGS_XATTR, InodeFlags};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, ChangeEffects, OpenMode};
use futures::future::join_all;
use parking_lot::Mutex;

use self::listed_files::ListedFiles;
use self::pages::PageCache;
use self::recent_recalls::RecentRecalls;
use self::repeated_calls::RepeatedCalls;
use self::unlinked_inodes::UnlinkedInodes;
use super::shared::Shared;
use crate::cluster::{ClientError, LeaseTime};
use crate::lease::{KernelCached, KnownName, LeaseCache, ListingEntries};
use crate::open_files::{FileInner, FileState, OpenReference};
use crate::xattrs::origin;
use crate::xattrs::xattr_names::check_name;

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
    /// The file's attributes, if the client had to read them to decide that the file may be opened.
    pub(crate) attributes: Option<Attributes>,
}

component! {
    /// The client's view of inodes and directory entries, which combines the lease cache with the state of open files.
    /// This component never sends a request.
    pub struct MetadataCache {
        shared: Arc<Shared>,
    } with {
        pages: Arc<PageCache> = PageCache::new(shared),
        unlinked: UnlinkedInodes = UnlinkedInodes::default(),
        repeated_calls: RepeatedCalls = RepeatedCalls::default(),
        recent_recalls: RecentRecalls = RecentRecalls::default(),
        listed_files: Mutex<ListedFiles> = Mutex::default(),
    }
}

impl MetadataCache {
    /// Returns the client's record of the kernel's cached pages.
    pub fn pages(&self) -> &Arc<PageCache> {
        &self.pages
    }

    /// Returns the attributes of unlinked inodes that the kernel still references.
    pub(super) fn unlinked(&self) -> &UnlinkedInodes {
        &self.unlinked
    }

    /// Returns the threads that may be repeating a system call after ESTALE.
    pub fn repeated_calls(&self) -> &RepeatedCalls {
        &self.repeated_calls
    }

    /// Returns the inodes that other clients have recently needed.
    pub(super) fn recent_recalls(&self) -> &RecentRecalls {
        &self.recent_recalls
    }

    /// Returns the files of recent listings. This lock may be held while the lease cache is locked, but is taken first.
    pub(super) fn listed_files(&self) -> &Mutex<ListedFiles> {
        &self.listed_files
    }

    /// Reads from the lease cache, and counts a hit if there is a result.
    pub(super) fn serve<T>(&self, read: impl FnOnce(&mut LeaseCache, &LeaseTime) -> Option<T>) -> Option<T> {
        self.shared.leases.read_cached(read).inspect(|_| self.shared.leases.hit())
    }

    /// Returns the cached result of a lookup, with TTLs.
    pub fn cached_name(&self, parent: InodeId, name: &Name) -> Option<CachedName> {
        let (known, name_ttl) = self.shared.leases.read_cached(|cache, time| {
            let known = cache.serve_name(parent, name, time)?;
            Some((known, cache.name_ttl(parent, name, known, time)))
        })?;
        let cached = match known {
            KnownName::Absent => {
                self.shared.leases.hit();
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
        if self.shared.files.is_in_use(inode) {
            let shown = self.try_attributes(inode)?;
            return Some((shown, self.attribute_ttl_of(&shown)));
        }
        // The file is not in use, so the lease cache has its current attributes. An application may open and change the
        // file after the check above, but the kernel itself tracks those changes.
        let (attributes, ttl) =
            self.serve(|cache, time| Some((cache.attributes(inode, time)?, cache.attribute_ttl(inode, time))))?;
        Some((attributes, self.unless_unleased(inode, ttl)))
    }

    /// Returns the attributes of the inode that a name refers to, or `NotFound` if the name is known not to exist.
    pub fn try_lookup(&self, parent: InodeId, name: &Name) -> Option<Result<Attributes, ClientError>> {
        match self.shared.leases.read_cached(|cache, time| cache.serve_name(parent, name, time))? {
            KnownName::Absent => {
                self.shared.leases.hit();
                Some(Err(FsError::NotFound.into()))
            }
            KnownName::Present(inode) => self.try_attributes(inode).map(Ok),
        }
    }

    /// Returns the attributes of an inode, including the effects of uncommitted writes.
    pub fn try_attributes(&self, inode: InodeId) -> Option<Attributes> {
        match self.shared.files.get(inode) {
            Some(file) => self.try_attributes_of(&file),
            None => self.serve(|cache, time| cache.attributes(inode, time)),
        }
    }

    /// Works like [`Self::try_attributes`], for a file that is in use.
    pub(super) fn try_attributes_of(&self, file: &FileState) -> Option<Attributes> {
        let mut inner = file.lock();
        let known = match inner.known.certain().filter(|_| self.may_answer_exclusively(file.inode, &inner)) {
            Some(known) => known,
            None => {
                let leased = self.shared.leases.read_cached(|cache, time| cache.attributes(file.inode, time))?;
                inner.merge(leased);
                leased
            }
        };
        self.shared.leases.hit();
        Some(inner.shown(known))
    }

    /// Returns whether the exclusive lease allows requests to be served from a file's cached state. The cached state
    /// must not be used while a mutation of the file is in flight, because other clients see the result as soon as the
    /// leader has applied the mutation.
    pub(super) fn may_answer_exclusively(&self, inode: InodeId, inner: &FileInner) -> bool {
        inner.exclusive_lease.may_answer(&self.shared.leases.time())
            && !self.shared.leases.lock().has_unpredicted_mutation(inode)
    }

    /// Returns the target of a symlink.
    pub fn try_read_link(&self, inode: InodeId) -> Option<Bytes> {
        self.serve(|cache, time| cache.target(inode, time))
    }

    /// Returns an extended attribute, or the error for the application if the attribute does not exist.
    pub fn try_xattr(&self, inode: InodeId, name: &[u8]) -> Option<Result<Bytes, ClientError>> {
        if name == origin::XATTR.as_bytes()
            && let Some(origin) = &self.shared.settings.origin
        {
            return Some(Ok(origin.to_string().into()));
        }
        if let Err(error) = check_name(name) {
            return Some(Err(error.into()));
        }
        if let Some(file) = self.shared.files.get(inode) {
            let inner = file.lock();
            if inner.known.lacks_xattr(name) && self.may_answer_exclusively(inode, &inner) {
                return Some(Err(FsError::NoAttribute.into()));
            }
        }
        let value = self.serve(|cache, time| cache.xattr(inode, name, time))?;
        Some(value.ok_or(ClientError::Fs(FsError::NoAttribute)))
    }

    /// Returns the flags of an inode if they are known. The cluster leases no inode with flags exclusively.
    pub(super) fn try_flags(&self, inode: InodeId) -> Option<InodeFlags> {
        let time = self.shared.leases.time();
        if self.shared.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.may_buffer(&time)) {
            return Some(InodeFlags::default());
        }
        let letters = self.shared.leases.read_cached(|cache, time| cache.xattr(inode, FLAGS_XATTR, time))?;
        Some(InodeFlags::of(&letters.unwrap_or_default()))
    }

    /// Returns whether the kernel may cache an access control list that it is about to receive. A `value` of `None`
    /// means that the inode has no list. If the result is true, a later recall invalidates the kernel's copy.
    pub fn let_kernel_cache_acl(&self, inode: InodeId, name: &[u8], value: Option<&Bytes>) -> bool {
        self.shared
            .leases
            .read_cached(|cache, time| Some(cache.let_kernel_cache_acl(inode, name, value, time)))
            .unwrap_or(false)
    }

    /// Returns the TTL for attributes that the kernel receives now. The TTL is zero if the attributes are not leased,
    /// or are being changed or recalled. The TTL is measured from this call. If the caller sends the reply much later,
    /// the caller must invalidate the attributes in the kernel.
    pub fn attribute_ttl(&self, inode: InodeId) -> Duration {
        if let Some(file) = self.shared.files.get(inode) {
            let time = self.shared.leases.time();
            let inner = file.lock();
            // The attributes get no TTL while an unbuffered write is uncommitted, because the bytes of that write must
            // not be visible yet.
            if !inner.buffer.is_clean() && !inner.exclusive_lease.may_buffer(&time) {
                return Duration::ZERO;
            }
        }
        let ttl =
            self.shared.leases.read_cached(|cache, time| Some(cache.attribute_ttl(inode, time))).unwrap_or_default();
        self.unless_unleased(inode, ttl)
    }

    /// Returns `ttl`, or zero while the kernel has pages of the file that no lease covers. The caller must compute
    /// `ttl` from the file's lease before this call. That order accounts for every READ request. Pages from READs
    /// before this call are found by this check, and pages from later READs are covered by the lease.
    fn unless_unleased(&self, inode: InodeId, ttl: Duration) -> Duration {
        if ttl.is_zero() || self.pages.has_unleased_pages(inode) { Duration::ZERO } else { ttl }
    }

    /// Returns the TTL for attributes that were read before this call. The TTL is zero unless the attributes are still
    /// current.
    pub fn attribute_ttl_of(&self, shown: &Attributes) -> Duration {
        // The TTL is computed first, and only then is `shown` compared with the current attributes. If the attributes
        // change after the TTL was computed, a recall invalidates the kernel's copy. If they changed before the TTL was
        // computed, no further recall arrives, so the comparison must detect the change. This order also ensures that
        // the lease covers all READs that arrive after the computation.
        let ttl = self.attribute_ttl(shown.inode);
        let current = !ttl.is_zero() && self.try_attributes(shown.inode).as_ref() == Some(shown);
        if current { ttl } else { Duration::ZERO }
    }

    /// Returns whether another client has recently used a file, or could change it without a recall.
    pub fn is_shared(&self, inode: InodeId) -> bool {
        self.recent_recalls.contains(inode, self.shared.leases.time().now) || !self.pages.covers_pages(inode)
    }

    /// Returns two values for each directory entry in a range: the cached attributes, and the TTL for which the kernel
    /// may cache the entry and its attributes.
    pub(super) fn cached_entries(
        &self,
        directory: InodeId,
        entries: &ListingEntries,
        places: Range<usize>,
    ) -> Vec<(Option<Attributes>, Duration)> {
        let wanted = &entries[places.clone()];
        // For a file that is in use, the file's own state is newer than the lease cache. Files that are opened after
        // this point need no check, because the kernel itself tracks the application's changes to those files.
        let in_use = self.shared.files.which_are_in_use(wanted.iter().map(|entry| entry.inode));
        let cached = self.shared.leases.read_cached(|cache, time| Some(cache.listed(directory, entries, places, time)));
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
        self.shared.leases.hits(cached.iter().filter(|(attributes, _)| attributes.is_some()).count() as u64);
        cached
    }

    /// Returns the TTL for a directory entry that refers to this inode, or for a negative entry.
    pub fn name_ttl(&self, parent: InodeId, name: &Name, stands_for: Option<InodeId>) -> Duration {
        let known = stands_for.map_or(KnownName::Absent, KnownName::Present);
        self.shared
            .leases
            .read_cached(|cache, time| Some(cache.name_ttl(parent, name, known, time)))
            .unwrap_or_default()
    }

    /// Records that the kernel has dropped an inode. This is only a hint, because the kernel may already have looked up
    /// the inode again.
    pub fn kernel_forgot(&self, inode: InodeId) {
        self.unlinked.forget(inode);
        if self.shared.leases.lock().unused(inode) {
            // The kernel may have looked up the inode again and cached its access control lists. The client has just
            // dropped its record of those lists, so no later recall would invalidate them. The client therefore
            // invalidates the lists here.
            let kernel = self.shared.kernel();
            cairn_runtime::task::spawn_on(&self.shared.runtime, async move { kernel.invalidate_acls(inode) });
        }
        self.pages.forgot_pages(inode);
    }

    /// Returns `Some` if a file may be opened without a request to the cluster. Reading requires a lease of any kind or
    /// an existing registration, and writing requires an existing registration.
    pub(super) fn opens_from_memory(&self, reference: &OpenReference) -> Option<OpensFromMemory> {
        let time = self.shared.leases.time();
        let file = reference.file();
        let registered = match file.try_lock_registrations() {
            // While this task holds the `registering` lock, the registration cannot be released. A task that tries to
            // release the registration afterwards sees the caller's reference and keeps the registration.
            Some(_guard) => file.lock().registration(reference.mode()).is_registered(),
            // Another task holds the lock and may be releasing the registration, so the open must not be served from
            // memory. If the file were opened from memory during the release, an unlink would not detect the new
            // reader.
            None if file.lock().registration(reference.mode()).is_registered() => return None,
            None => false,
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

    /// Merges attributes from the cluster with local state, and returns the attributes that applications should see.
    pub(super) fn observe(&self, fresh: Attributes) -> Attributes {
        let fresh = {
            let mut cache = self.shared.leases.lock();
            let fresh = cache.accesses().shown(fresh);
            cache.note_shown(fresh);
            fresh
        };
        match self.shared.files.get(fresh.inode) {
            Some(file) => file.observe(fresh),
            None => self.unlinked.attributes(fresh.inode).unwrap_or(fresh),
        }
    }

    /// Updates the state of the files in use after a mutation by this client has changed their attributes. Under a
    /// file's exclusive lease, requests are served from that state. `committed` is the result of a commit, which brings
    /// no shared lease while another writer waits.
    pub(super) fn update_open_files(&self, effects: &ChangeEffects, committed: Option<&Attributes>) {
        for inode in &effects.changed {
            let Some(file) = self.shared.files.get(*inode) else { continue };
            let held = effects.held.iter().find(|attributes| attributes.inode == *inode);
            let mut inner = file.lock();
            match held.or(committed.filter(|committed| committed.inode == *inode && inner.is_current(committed))) {
                Some(attributes) => inner.merge(*attributes),
                None => inner.known.mark_stale(),
            }
        }
    }

    /// Records that the file may have a capability attribute from now on.
    pub(super) fn mark_capability_stale(&self, inode: InodeId) {
        if let Some(file) = self.shared.files.get(inode) {
            file.lock().known.mark_capability_stale();
        }
    }

    /// Invalidates what the kernel has cached of an inode whose lease is being recalled.
    pub(super) async fn invalidate_kernel(&self, inode: InodeId, cached: KernelCached, exclusive: bool) {
        if cached.names {
            self.shared.kernel().invalidate_names(inode).await;
        }
        let is_open = || self.shared.files.get(inode).is_some_and(|file| file.is_open());
        if exclusive || (is_open() && self.pages.may_have_pages(inode)) {
            self.pages.recall_pages(inode, exclusive).await;
        } else {
            self.invalidate_attributes(inode, cached).await;
        }
    }

    /// Invalidates the attributes and access control lists that the kernel has cached of an inode.
    pub(super) async fn invalidate_attributes(&self, inode: InodeId, cached: KernelCached) {
        let kernel = self.shared.kernel();
        if cached.attributes {
            kernel.invalidate_attributes(inode).await;
        } else if cached.acls {
            kernel.invalidate_acls(inode);
        }
    }

    /// Invalidates what the kernel has cached of these inodes, except for pages.
    pub(super) async fn invalidate_kernel_caches(&self, cached: &[(InodeId, KernelCached)]) {
        let kernel = self.shared.kernel();
        for (directory, _) in cached.iter().filter(|(_, cached)| cached.names) {
            kernel.invalidate_names(*directory).await;
        }
        for (inode, _) in cached.iter().filter(|(_, cached)| cached.acls && !cached.attributes) {
            kernel.invalidate_acls(*inode);
        }
        // The invalidations run concurrently, because running them one by one could take very long. If the kernel has
        // already dropped an inode, the client repeats the invalidation several times, with a delay before each
        // attempt. After `rm -r`, there can be thousands of such inodes.
        let with_attributes = cached.iter().filter(|(_, cached)| cached.attributes);
        let invalidations: Vec<_> = with_attributes.map(|(inode, _)| kernel.invalidate_attributes(*inode)).collect();
        join_all(invalidations).await;
    }
}
