//! The cache of all metadata that this client holds under shared leases, and the rules for serving requests from that
//! cache.
//!
//! A response is cached for an inode if all of these conditions hold:
//!
//! - The request was sent in the current lease epoch, and the response has a lease of that epoch on the inode.
//! - Since the request was sent, the inode has not been recalled, and no mutation of it by this client has completed.
//! - No mutation of the inode by this client is in flight.
//!
//! The client serves a cached entry until the leases expire. It does not serve the entry while it has a mutation of the
//! inode in flight. A recall drops the entry, or the part that it names.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Range};
use std::time::Duration;

use crate::cluster::LeaseTime;
use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, DataVersion, InodeId, LeaseGeneration};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::metadata::{AccessRule, Attributes, LeaseGrant, NodeKind};
use cairn_proto::tunables::tunables;

use super::cached_inode::{CachedInode, KnownName};
use super::fact::Fact;
use super::in_flight_mutations::InFlightMutations;
use super::in_flight_requests::{InFlightRequest, InFlightRequests};
use super::kernel_records::{KernelCached, KernelRecords};
use super::last_attributes::LastAttributes;
use super::listing::{ListingEntries, WholeListing};
use super::prefix::Prefix;
use super::unsent_accesses::UnsentAccesses;
use crate::cluster::extent_page::AllExtents;
use crate::handover::SavedCache;

/// The margin by which the kernel's cache entries expire before the leases that cover them.
const KERNEL_MARGIN: Duration = Duration::from_millis(10);

/// Returns how long the kernel may cache data that a shared lease covers.
fn kernel_ttl(time: &LeaseTime) -> Duration {
    time.shared_left().saturating_sub(KERNEL_MARGIN)
}

/// Eviction pauses until the next response when it has found this many inodes in a row that must stay.
const EVICTION_SCAN_LIMIT: usize = 256;
/// The number of different ACLs that the new files and subdirectories of one directory typically inherit.
const INHERITED_ACLS: usize = 4;

/// The size limits of the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CacheLimits {
    /// The maximum number of cached inodes. The inodes of open files may exceed it.
    pub inodes: usize,
    /// The maximum number of cached directory entries.
    pub names: usize,
}

/// The cache of metadata under shared leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseCache {
    limits: CacheLimits,
    pub(super) epoch: LeaseGeneration,
    pub(super) inodes: BTreeMap<InodeId, CachedInode>,
    pub(super) names_known: usize,
    /// The number of file bytes in cached inline extents.
    inline_bytes: usize,
    pub(super) requests: InFlightRequests,
    /// The requests whose response may include an exclusive lease.
    exclusive_requests: InFlightRequests,
    /// The exclusive leases that this client has decided to release. A lease stays here until the cluster acknowledges
    /// the release.
    giving_up: InFlightMutations<InodeId>,
    pub(super) mutating: InFlightMutations<InodeId>,
    /// The inodes in `mutating` whose new attributes the client cannot predict, even if it holds the exclusive lease.
    pub(super) unpredicted: InFlightMutations<InodeId>,
    pub(super) mutating_names: InFlightMutations<(InodeId, Name)>,
    /// The pin count of each inode that must not be evicted, such as an open file.
    pins: BTreeMap<InodeId, u32>,
    /// The inodes whose leases the client is returning. Nothing is cached for these inodes until the leader confirms
    /// the return.
    returning: BTreeSet<InodeId>,
    /// The evicted inodes whose leases still have to be returned.
    surplus: VecDeque<InodeId>,
    kernel: KernelRecords,
    /// The access times that have not been sent to the cluster yet. Recalls do not affect them.
    pub(super) accesses: UnsentAccesses,
    /// The last known attributes of inodes that were removed from `inodes`, and attributes that arrived without a
    /// lease.
    last: LastAttributes,
    /// The ACLs that new inodes have inherited most recently.
    inherited_acls: VecDeque<Bytes>,
    /// The position at which the next eviction scan begins.
    hand: InodeId,
}

impl LeaseCache {
    /// Creates an empty cache that has no lease epoch yet.
    pub fn new(limits: CacheLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Returns the number of cached inodes.
    pub fn len(&self) -> usize {
        self.inodes.len()
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.inodes.is_empty()
    }

    /// Drops everything and switches to a new lease epoch. An epoch begins when the leader changes, or when the leader
    /// has revoked all of the session's leases. Returns what the kernel may still have cached.
    pub fn adopt(&mut self, epoch: LeaseGeneration, now: Duration) -> Vec<(InodeId, KernelCached)> {
        // After a handover, the client can adopt the same epoch again. A return of leases may then still be in flight.
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.returning.clear();
            self.surplus.clear();
        }
        (self.names_known, self.inline_bytes) = (0, 0);
        for (inode, cached) in std::mem::take(&mut self.inodes) {
            cached.attributes.into_iter().for_each(|attributes| self.last.keep(attributes));
            self.kernel.keep_pages(inode, cached.pages_of);
        }
        self.kernel.take_all(now)
    }

    /// Returns what a successor needs. The successor keeps the leases on open files, which protect these files from
    /// deletion, and returns all other leases.
    pub(crate) fn save(&self) -> SavedCache {
        let unused = self.inodes.keys().filter(|inode| !self.pins.contains_key(inode));
        let cached = self.inodes.values().filter_map(|cached| cached.attributes);
        SavedCache {
            surplus: unused.chain(&self.returning).copied().collect(),
            kernel_acls: self.kernel.acls.iter().copied().collect(),
            last_attributes: self.last.all().chain(cached.filter(|known| known.kind != NodeKind::File)).collect(),
        }
    }

    /// Continues the lease epoch of a predecessor in an empty cache.
    pub(crate) fn restore(&mut self, epoch: LeaseGeneration, saved: SavedCache) {
        self.epoch = epoch;
        self.returning = saved.surplus.into_iter().collect();
        self.surplus = self.returning.iter().copied().collect();
        self.kernel.acls = saved.kernel_acls.into_iter().collect();
        saved.last_attributes.into_iter().for_each(|attributes| self.last.keep(attributes));
    }

    /// Applies a recall. The client no longer serves the inode from memory, and does not cache responses to earlier
    /// requests for the inode. Returns what the kernel may have cached about the inode.
    pub fn recall(&mut self, inode: InodeId, exclusive: bool, now: Duration) -> KernelCached {
        self.requests.recalled(inode);
        if exclusive {
            self.exclusive_requests.recalled(inode);
        }
        self.forget(inode);
        self.kernel.take(inode, now)
    }

    /// Applies the recall of some entries of a directory, and keeps the other entries and the extended attributes.
    /// Returns `None` if those are not worth another recall, in which case the caller must call [`Self::recall`].
    /// Otherwise it must invalidate the named entries in the kernel too, and acknowledge the recall with `open`.
    pub fn recall_entries(&mut self, directory: InodeId, names: &[Name], now: Duration) -> Option<KernelCached> {
        // The response to this client's own mutation would drop the entries, because a recall has overtaken it.
        let cached = self.inodes.get_mut(&directory).filter(|_| !self.mutating.contains(&directory))?;
        let names_before = cached.names_known();
        if names_before == 0 || !cached.credit.pay() {
            return None;
        }
        cached.forget_entries(names).into_iter().for_each(|attributes| self.last.keep(attributes));
        self.names_known -= names_before - cached.names_known();
        self.requests.recalled(directory);
        Some(self.kernel.take_attributes(directory, now))
    }

    /// Drops a lease that has ended while the client was idle. The next open keeps the kernel's pages if the data is
    /// still the same.
    pub fn lose(&mut self, inode: InodeId, now: Duration) -> KernelCached {
        let pages_of = self.pages_of(inode);
        let in_kernel = self.recall(inode, false, now);
        self.kernel.keep_pages(inode, pages_of);
        in_kernel
    }

    pub(super) fn forget(&mut self, inode: InodeId) {
        if let Some(cached) = self.inodes.remove(&inode) {
            self.names_known -= cached.names_known();
            self.inline_bytes -= cached.inline_bytes();
            if let Some(attributes) = cached.attributes {
                self.last.keep(attributes);
            }
        }
    }

    /// Registers a request. Must be called before the request is sent.
    pub fn begin_request(&mut self) -> InFlightRequest {
        self.requests.begin(self.epoch)
    }

    /// Ends a request that will get no response.
    pub fn abandoned(&mut self, request: InFlightRequest) {
        self.requests.end(request);
    }

    /// Prevents the responses to earlier queries from being cached for an inode. The leader may have read the inode
    /// before it received one of this client's logged operations.
    pub fn outdate_queries(&mut self, inode: InodeId) {
        self.requests.changed(inode);
    }

    /// Ends a request, and caches the parts of the response that are covered by a lease.
    pub fn answered(
        &mut self,
        request: InFlightRequest,
        grant: Option<&LeaseGrant>,
        sequence: CommitSequence,
        facts: Vec<Fact>,
    ) {
        if let Some(grant) = grant.filter(|grant| grant.generation == self.epoch) {
            for fact in facts {
                if !grant.refused.contains(&fact.inode()) {
                    self.install(&request, sequence, fact);
                }
            }
            self.evict();
        }
        self.requests.end(request);
    }

    fn install(&mut self, request: &InFlightRequest, sequence: CommitSequence, fact: Fact) {
        let inode = fact.inode();
        let is_mutating = match &fact {
            // A mutation of one entry does not affect the other entries of the directory.
            Fact::Name { parent, name, .. } => self.mutating_names.contains(&(*parent, name.clone())),
            _ => self.mutating.contains(&inode),
        };
        let current = request.epoch == self.epoch && self.requests.is_current(request, inode);
        if is_mutating || !current || self.epoch.0 == 0 || self.is_returning(inode) {
            return;
        }
        let cached = self.inodes.entry(inode).or_default();
        cached.used = true;
        let names_before = cached.names_known();
        match fact {
            Fact::Attributes(attributes) => cached.set_attributes(self.accesses.shown(attributes), sequence),
            Fact::Name { name, inode, .. } => cached.set_name(name, inode),
            Fact::Parent { parent, .. } => cached.parent = Some(parent),
            Fact::Target { target, .. } => cached.target = Some(target),
            Fact::Xattr { name, value, .. } => cached.set_xattr(name, value),
            Fact::XattrNames { names, .. } => cached.set_xattr_names(names),
            Fact::Page { after, entries, end, .. } => cached.add_page(after, &entries, end),
            Fact::Neighbors { names, start, end, .. } => cached.add_neighbors(names, start, end),
            Fact::Extents { version, extents, .. } => {
                self.inline_bytes = self.inline_bytes.saturating_add_signed(cached.set_extents(version, extents));
            }
        }
        self.names_known = (self.names_known + cached.names_known()).saturating_sub(names_before);
    }

    pub(super) fn is_returning(&self, inode: InodeId) -> bool {
        self.returning.contains(&inode)
    }

    // --- Reads from the cache.

    fn is_valid(&self, time: &LeaseTime) -> bool {
        self.epoch.0 != 0 && time.generation == self.epoch && time.shared_valid()
    }

    fn read_cached(&mut self, inode: InodeId, time: &LeaseTime) -> Option<&mut CachedInode> {
        if !self.is_valid(time) || self.mutating.contains(&inode) {
            return None;
        }
        let cached = self.inodes.get_mut(&inode)?;
        cached.used = true;
        cached.credit.used();
        Some(cached)
    }

    /// Returns the attributes of an inode.
    pub fn attributes(&mut self, inode: InodeId, time: &LeaseTime) -> Option<Attributes> {
        self.read_cached(inode, time)?.attributes
    }

    /// Returns what a name refers to.
    pub fn name(&mut self, parent: InodeId, name: &Name, time: &LeaseTime) -> Option<KnownName> {
        if !self.is_valid(time) || self.is_mutating_name(parent, name) {
            return None;
        }
        let cached = self.inodes.get_mut(&parent)?;
        cached.used = true;
        cached.name(name)
    }

    /// Works like [`Self::name`] for the lookup of an application, which makes the directory's entries worth keeping.
    pub fn serve_name(&mut self, parent: InodeId, name: &Name, time: &LeaseTime) -> Option<KnownName> {
        let known = self.name(parent, name, time)?;
        self.inodes.get_mut(&parent)?.credit.served();
        Some(known)
    }

    fn is_mutating_name(&self, parent: InodeId, name: &Name) -> bool {
        !self.mutating_names.is_empty() && self.mutating_names.contains(&(parent, name.clone()))
    }

    /// Returns whether the entries around a name are unknown, and could be cached if they were fetched now.
    pub fn lacks_neighbors(&self, parent: InodeId, name: &Name, time: &LeaseTime) -> bool {
        let are_known = self.inodes.get(&parent).is_some_and(|cached| cached.knows_neighbors(name));
        !are_known && self.is_valid(time) && !self.mutating.contains(&parent) && !self.is_returning(parent)
    }

    /// Returns whether a directory is known to have a default ACL whose value is not cached.
    pub fn lacks_default_acl(&mut self, directory: InodeId, time: &LeaseTime) -> bool {
        let name = AclKind::Default.xattr_name().as_bytes();
        self.read_cached(directory, time)
            .is_some_and(|cached| cached.attributes.is_some() && cached.xattr(name).is_none())
    }

    /// Returns a value that equals `acl`. Inodes that inherit equal ACLs in succession share the memory of that value.
    pub(super) fn shared_acl(&mut self, acl: Bytes) -> Bytes {
        if let Some(known) = self.inherited_acls.iter().find(|known| **known == acl) {
            return known.clone();
        }
        self.inherited_acls.truncate(INHERITED_ACLS - 1);
        self.inherited_acls.push_front(acl.clone());
        acl
    }

    /// Returns the parent of a directory.
    pub fn parent(&mut self, inode: InodeId, time: &LeaseTime) -> Option<InodeId> {
        self.read_cached(inode, time)?.parent
    }

    /// Returns the target of a symlink.
    pub fn target(&mut self, inode: InodeId, time: &LeaseTime) -> Option<Bytes> {
        self.read_cached(inode, time)?.target.clone()
    }

    /// Returns an extended attribute, or `Some(None)` if it is known not to exist.
    pub fn xattr(&mut self, inode: InodeId, name: &[u8], time: &LeaseTime) -> Option<Option<Bytes>> {
        self.read_cached(inode, time)?.xattr(name)
    }

    /// Returns the names of all extended attributes.
    pub fn xattr_names(&mut self, inode: InodeId, time: &LeaseTime) -> Option<Vec<Bytes>> {
        self.read_cached(inode, time)?.xattr_names()
    }

    /// Returns whether the kernel may cache an access control list that it is about to receive, or the absence of such
    /// a list. Caching is allowed if the value is still current. From then on, a recall invalidates the kernel's copy.
    pub fn let_kernel_cache_acl(
        &mut self,
        inode: InodeId,
        name: &[u8],
        value: Option<&Bytes>,
        time: &LeaseTime,
    ) -> bool {
        let is_true = self.xattr(inode, name, time).is_some_and(|known| known.as_ref() == value);
        if is_true {
            self.kernel.acls.insert(inode);
        }
        is_true
    }

    /// Returns all extents of a file, if the cached extents belong to `version`.
    pub fn extents(&mut self, inode: InodeId, version: DataVersion, time: &LeaseTime) -> Option<AllExtents> {
        let (known, extents) = self.read_cached(inode, time)?.extents()?;
        (known == version).then(|| extents.clone())
    }

    /// Locates the page of the listing that contains this name or may contain it. Returns the cookie after which the
    /// page should begin, and a lower bound for the name's cookie. Returns `None` if no page is likely to contain the
    /// name.
    pub fn place_of(&mut self, directory: InodeId, name: &Name, time: &LeaseTime) -> Option<(u64, u64)> {
        match self.read_cached(directory, time) {
            Some(cached) => cached.place_of(name),
            None => Some((0, 0)),
        }
    }

    /// Returns all entries of a directory, if all entries are known. If the server's cookies are not known, name hashes
    /// serve as the cookies. Name hashes are used only if the directory has at most `most` entries.
    pub fn whole_listing(&mut self, directory: InodeId, most: usize, time: &LeaseTime) -> Option<WholeListing> {
        let cached = self.read_cached(directory, time)?;
        if let Some(whole) = cached.whole_listing() {
            return Some(whole);
        }
        let names = cached.all_names(most)?;
        // The file types come from the cached attributes.
        let kinds: Option<_> = names.iter().map(|(_, inode)| Some(self.attributes(*inode, time)?.kind)).collect();
        self.read_cached(directory, time)?.number(names, kinds?).map(WholeListing::ByNameHash)
    }

    /// Returns two values for each directory entry in a range: the cached attributes, and the TTL for the entry and its
    /// attributes. A TTL of zero means that the kernel must cache neither.
    pub fn listed(
        &mut self,
        directory: InodeId,
        entries: &ListingEntries,
        places: Range<usize>,
        time: &LeaseTime,
    ) -> Vec<(Option<Attributes>, Duration)> {
        let ttl = kernel_ttl(time);
        // If the listing is complete and current, the names need not be checked individually.
        let is_whole = self.mutating_names.is_empty()
            && self.is_valid(time)
            && self.inodes.get(&directory).is_some_and(|cached| cached.is_whole(entries));
        let mut caches_names = false;
        let listed = entries[places].iter().map(|entry| {
            let Some(attributes) = self.attributes(entry.inode, time) else { return (None, Duration::ZERO) };
            let stands = is_whole || self.name(directory, &entry.name, time) == Some(KnownName::Present(entry.inode));
            if ttl.is_zero() || !stands {
                return (Some(attributes), Duration::ZERO);
            }
            caches_names = true;
            self.kernel_ttls_of(entry.inode, time).0 = time.shared_expiry;
            (Some(attributes), ttl)
        });
        let listed = listed.collect();
        if caches_names {
            self.kernel_ttls_of(directory, time).1 = time.shared_expiry;
        }
        listed
    }

    /// Returns the TTL for attributes that the kernel receives now. Zero means that the kernel must not cache the
    /// attributes.
    pub fn attribute_ttl(&mut self, inode: InodeId, time: &LeaseTime) -> Duration {
        let ttl = kernel_ttl(time);
        if ttl.is_zero() || self.attributes(inode, time).is_none() {
            return Duration::ZERO;
        }
        self.kernel_ttls_of(inode, time).0 = time.shared_expiry;
        ttl
    }

    /// Returns the TTL for a positive or negative directory entry that the kernel receives now.
    pub fn name_ttl(&mut self, parent: InodeId, name: &Name, stands_for: KnownName, time: &LeaseTime) -> Duration {
        let ttl = kernel_ttl(time);
        if ttl.is_zero() || self.name(parent, name, time) != Some(stands_for) {
            return Duration::ZERO;
        }
        self.kernel_ttls_of(parent, time).1 = time.shared_expiry;
        ttl
    }

    /// Returns those of `inodes` whose attributes or access control lists the kernel may have cached.
    pub fn kernel_cached_among(&self, inodes: &[InodeId], now: Duration) -> Vec<InodeId> {
        let cached = |inode: &InodeId| self.kernel.cached(*inode, now);
        inodes.iter().copied().filter(|inode| cached(inode).attributes || cached(inode).acls).collect()
    }

    fn kernel_ttls_of(&mut self, inode: InodeId, time: &LeaseTime) -> &mut (Duration, Duration) {
        self.kernel.ttls_of(inode, 2 * self.limits.inodes.max(1024), time.now)
    }

    /// Returns the inodes of a directory's cached entries in the order of their names, even if the lease is not valid.
    pub fn by_name(&self, directory: InodeId) -> Vec<InodeId> {
        self.inodes.get(&directory).map(CachedInode::by_name).unwrap_or_default()
    }

    /// Returns a directory and its ancestors, as far as they are cached. The result includes inodes without a valid
    /// lease.
    pub fn ancestors(&self, directory: InodeId) -> impl Iterator<Item = InodeId> {
        std::iter::successors(Some(directory), |at| self.inodes.get(at)?.parent.filter(|parent| parent != at))
    }

    /// Returns the last known attributes, even if the lease is not valid. The result must not be returned to an
    /// application while the inode exists.
    pub fn remembered(&self, inode: InodeId) -> Option<Attributes> {
        self.inodes.get(&inode)?.attributes
    }

    /// Records attributes that an application receives from the cluster, in case the inode is deleted later.
    pub fn note_shown(&mut self, attributes: Attributes) {
        if self.remembered(attributes.inode).is_none() {
            self.last.keep(attributes);
        }
    }

    /// Returns the last known attributes of an inode that the cluster has deleted, unless it was a regular file.
    pub fn before_deletion(&self, inode: InodeId) -> Option<Attributes> {
        self.remembered(inode).or_else(|| self.last.get(inode)).filter(|known| known.kind != NodeKind::File)
    }

    /// Returns the attributes that are kept for inodes without a lease.
    pub fn last_attributes(&mut self) -> &mut LastAttributes {
        &mut self.last
    }

    /// Records that this client has changed a file's data through the kernel's page cache. No other client may have
    /// changed the data between the versions `before` and `after`. `extents` is the file's complete new list of
    /// extents, if that list is known.
    pub fn wrote(&mut self, inode: InodeId, before: DataVersion, after: DataVersion, extents: Option<AllExtents>) {
        let Some(cached) = self.inodes.get_mut(&inode) else { return };
        if cached.pages_of == Some(before) {
            cached.pages_of = Some(after);
        }
        if let Some(extents) = extents {
            self.inline_bytes = self.inline_bytes.saturating_add_signed(cached.set_extents(after, extents));
        }
        self.evict();
    }

    /// Drops a file's cached extents because the same data has moved to other blocks.
    pub fn forget_extents(&mut self, inode: InodeId) {
        if let Some(cached) = self.inodes.get_mut(&inode) {
            self.inline_bytes -= cached.inline_bytes();
            cached.forget_extents();
        }
    }

    // --- The kernel's pages. A recall for a mutation that cannot change a file's data leaves a page lease on an open
    // file. The client may then serve no metadata of the file, but the leader still recalls it before the data changes.

    /// Returns the version of a file's data, if a shared lease or a page lease keeps that data from changing.
    pub fn leased_version(&mut self, inode: InodeId, time: &LeaseTime) -> Option<DataVersion> {
        self.read_cached(inode, time)?.leased_version()
    }

    /// Applies the recall for a mutation that cannot change data, which leaves a page lease. Returns `None` and changes
    /// nothing if no lease covers the file's data. The leader keeps the page lease only if the acknowledgment says that
    /// the file is open. Otherwise the caller must call [`Self::end_partial_lease`] first.
    pub fn recall_metadata(&mut self, inode: InodeId, now: Duration) -> Option<KernelCached> {
        let cached = self.inodes.get(&inode).filter(|_| !self.mutating.contains(&inode))?;
        let (version, used) = (cached.leased_version()?, cached.used);
        let pages_of = self.pages_of(inode);
        let in_kernel = self.recall(inode, false, now);
        let mut kept = CachedInode::default();
        (kept.page_lease, kept.pages_of, kept.used) = (Some(version), pages_of, used);
        self.inodes.insert(inode, kept);
        Some(in_kernel)
    }

    /// Works like [`Self::recall_metadata`] for a mutation that cannot change the data below `offset`, which leaves a prefix.
    pub fn recall_data(&mut self, inode: InodeId, offset: u64, now: Duration) -> Option<KernelCached> {
        let cached = self.inodes.get(&inode).filter(|_| !self.mutating.contains(&inode))?;
        let whole = cached.attributes.map(|known| Prefix { version: known.data_version, end: known.size });
        let (prefix, used) = (whole.or(cached.prefix)?, cached.used);
        let in_kernel = self.recall(inode, false, now);
        let kept = self.inodes.entry(inode).or_default();
        (kept.prefix, kept.used) = (Some(Prefix { end: prefix.end.min(offset), ..prefix }), used);
        Some(in_kernel)
    }

    /// Returns the start of a file that has not changed since an earlier data version.
    pub fn prefix(&mut self, inode: InodeId, time: &LeaseTime) -> Option<Prefix> {
        self.read_cached(inode, time)?.prefix
    }

    /// Ends a page lease or a prefix. The next open keeps the pages if the data is still the same.
    pub fn end_partial_lease(&mut self, inode: InodeId) {
        if self.inodes.get(&inode).is_some_and(|cached| cached.attributes.is_none()) {
            self.forget_all_but_pages(inode);
        }
    }

    fn forget_all_but_pages(&mut self, inode: InodeId) {
        self.kernel.keep_pages(inode, self.inodes.get(&inode).and_then(|cached| cached.pages_of));
        self.forget(inode);
    }

    /// Returns the data version at the last open that used the kernel's pages, unless another client may have changed
    /// the data under a recall since then.
    pub fn pages_of(&self, inode: InodeId) -> Option<DataVersion> {
        self.inodes.get(&inode).and_then(|cached| cached.pages_of).or(self.kernel.pages.get(&inode).copied())
    }

    /// Records that an application is opening a file whose data has this version. Returns whether the kernel's cached
    /// pages belong to that version. From now on, the client assumes that the pages belong to that version.
    pub fn opened(&mut self, inode: InodeId, version: DataVersion, time: &LeaseTime) -> bool {
        let evicted = self.kernel.pages.remove(&inode);
        let Some(cached) = self.read_cached(inode, time) else { return false };
        cached.pages_of.replace(version).or(evicted) == Some(version)
    }

    /// Records that the kernel's pages of a file contain data that was never committed and is lost.
    pub fn lost_bytes(&mut self, inode: InodeId) {
        self.kernel.pages.remove(&inode);
        if let Some(cached) = self.inodes.get_mut(&inode) {
            cached.pages_of = None;
        }
    }

    // --- Access times, which need no lease.

    /// Records a read by an application. Returns whether the read updates the access time, according to the cached
    /// attributes. If no attributes are cached, the read updates the access time only under `strictatime`.
    pub fn accessed(&mut self, inode: InodeId, at: Timestamp, rule: AccessRule) -> bool {
        let is_due = self.remembered(inode).map_or(rule == AccessRule::Strict, |known| known.access_is_due(at, rule));
        if is_due {
            self.note_access(inode, at);
        }
        is_due
    }

    /// Records a read that updates the access time.
    pub fn note_access(&mut self, inode: InodeId, at: Timestamp) {
        self.accesses.note(inode, at);
        if let Some(attributes) = self.inodes.get_mut(&inode).and_then(|cached| cached.attributes.as_mut()) {
            *attributes = attributes.accessed(Some(at));
        }
    }

    /// Returns the access times that still have to be sent to the cluster.
    pub fn accesses(&mut self) -> &mut UnsentAccesses {
        &mut self.accesses
    }

    // --- Requests for exclusive leases, and the effect of recalls on them. Each open file keeps its lease's state.

    /// Registers a request whose response may include an exclusive lease. Must be called before the request is sent.
    pub fn begin_exclusive_request(&mut self) -> InFlightRequest {
        self.exclusive_requests.begin(self.epoch)
    }

    /// Records that the cluster has acknowledged the release of an exclusive lease. The client ignores a lease in the
    /// response to any earlier request, because that lease may have been issued before the release.
    pub fn gave_up(&mut self, inode: InodeId) {
        self.exclusive_requests.recalled(inode);
    }

    /// Records that the client is about to send a message that releases an exclusive lease. That message may overtake
    /// any request, so the client ignores new leases on the inode until [`Self::end_lease_release`].
    pub fn begin_lease_release(&mut self, inode: InodeId) {
        self.giving_up.begin(&inode);
    }

    /// Records that the cluster has acknowledged the release that [`Self::begin_lease_release`] announced.
    pub fn end_lease_release(&mut self, inode: InodeId) {
        self.giving_up.end(&inode);
        self.gave_up(inode);
    }

    /// Returns whether the exclusive lease has been recalled or released since the request was sent, or is about to be
    /// released.
    pub fn was_recalled(&self, request: &InFlightRequest, inode: InodeId) -> bool {
        self.exclusive_requests.was_recalled(request, inode) || self.giving_up.contains(&inode)
    }

    /// Ends a request for an exclusive lease. `inode` is the inode that the response refers to, if any. Returns whether
    /// that inode's lease was recalled or released while the request was in flight.
    pub fn exclusive_answered(&mut self, request: InFlightRequest, inode: Option<InodeId>) -> bool {
        let recalled = inode.is_some_and(|inode| self.was_recalled(&request, inode));
        self.exclusive_requests.end(request);
        recalled
    }

    // --- Size limits.

    /// Protects an inode and its lease from eviction, for example because an application has opened the file.
    pub fn pin(&mut self, inode: InodeId) {
        *self.pins.entry(inode).or_default() += 1;
    }

    /// Reverses one call of [`Self::pin`].
    pub fn unpin(&mut self, inode: InodeId) {
        if let Some(pins) = self.pins.get_mut(&inode) {
            *pins -= 1;
            if *pins == 0 {
                self.pins.remove(&inode);
            }
        }
    }

    /// Records that the kernel has dropped the inode, which makes the inode a preferred candidate for eviction. Returns
    /// whether the kernel may have cached the inode's access control lists, and removes that record.
    pub fn unused(&mut self, inode: InodeId) -> bool {
        if let Some(cached) = self.inodes.get_mut(&inode) {
            (cached.used, cached.pages_of) = (false, None);
        }
        self.kernel.pages.remove(&inode);
        self.last.forgotten(inode);
        self.kernel.acls.remove(&inode)
    }

    /// Returns all inodes whose access control lists the kernel may have cached. The caller must invalidate those lists.
    pub fn take_kernel_acls(&mut self) -> Vec<InodeId> {
        std::mem::take(&mut self.kernel.acls).into_iter().collect()
    }

    /// Returns the evicted inodes whose access control lists the kernel may have cached. The caller must invalidate
    /// those lists before the next [`Self::take_surplus`]. The kernel caches no new lists for these inodes in the
    /// meantime.
    pub fn surplus_acls(&mut self, limit: usize) -> Vec<InodeId> {
        let (surplus, acls) = (&self.surplus, &mut self.kernel.acls);
        surplus.iter().take(limit).copied().filter(|inode| acls.remove(inode)).collect()
    }

    /// Returns up to `limit` evicted inodes for which the kernel no longer caches anything. The caller can return the
    /// leases on these inodes to the leader. Nothing is cached for these inodes until [`Self::returned`] is called.
    pub fn take_surplus(&mut self, limit: usize, now: Duration) -> Vec<InodeId> {
        let mut taken = Vec::new();
        while let Some(inode) = self.surplus.front().copied() {
            if taken.len() == limit || self.kernel.cached(inode, now) != KernelCached::default() {
                break;
            }
            self.surplus.pop_front();
            taken.push(inode);
        }
        taken
    }

    /// Records that the leader has taken back leases that the client returned in `epoch`. The leader may have issued
    /// one of those leases again just before processing the return, so responses to earlier requests are not cached for
    /// these inodes.
    pub fn returned(&mut self, epoch: LeaseGeneration, inodes: &[InodeId]) {
        // A confirmation from a previous lease epoch is ignored. The client may be returning new leases on the same
        // inodes, and the leader has not confirmed that return yet.
        if epoch != self.epoch {
            return;
        }
        for inode in inodes {
            self.returning.remove(inode);
            self.requests.recalled(*inode);
        }
    }

    /// Evicts inodes with the second-chance algorithm: an inode is evicted if it has not been used since the previous
    /// scan. Every step but those over inodes that must stay undoes one earlier use or insertion, so the work is
    /// proportional to what the cache has done.
    pub fn evict(&mut self) {
        let mut looked_at = 0;
        while self.inodes.len() > self.limits.inodes
            || self.names_known > self.limits.names
            || self.inline_bytes > tunables().cached_inline_bytes
        {
            if looked_at == EVICTION_SCAN_LIMIT {
                return;
            }
            looked_at += 1;
            let next = self.inodes.range_mut((Bound::Excluded(self.hand), Bound::Unbounded)).next();
            let Some((inode, cached)) = next else {
                self.hand = InodeId(0);
                continue;
            };
            let inode = *inode;
            self.hand = inode;
            let is_used = std::mem::take(&mut cached.used);
            if self.pins.contains_key(&inode) || self.mutating.contains(&inode) {
                continue;
            }
            looked_at = 0;
            if is_used {
                continue;
            }
            self.forget_all_but_pages(inode);
            self.returning.insert(inode);
            self.surplus.push_back(inode);
        }
    }
}
