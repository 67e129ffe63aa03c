//! Everything that this mount caches under shared leases, and when it may answer from that.
//!
//! An answer is cached for an inode if all of this holds:
//!
//! - the request was sent in the present lease epoch, and the grant is of that epoch and covers the inode;
//! - since the request the inode was not recalled, and no local mutation of it ended;
//! - no local mutation of it is in flight.
//!
//! The mount answers from it until the leases expire, but not while a local mutation of the inode is in flight. A
//! recall drops it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, Range};
use std::time::Duration;

use bytes::Bytes;
use cairn_common::client::LeaseTime;
use cairn_common::clock::Timestamp;
use cairn_common::ids::{CommitSequence, DataVersion, InodeId, LeaseGeneration};
use cairn_common::name::Name;
use cairn_common::protocol::metadata::{Attributes, LeaseGrant};
use cairn_common::tunables::tunables;

use super::cached_inode::{CachedInode, KnownName};
use super::fact::Fact;
use super::in_flight_mutations::InFlightMutations;
use super::in_flight_requests::{InFlightRequest, InFlightRequests};
use super::listing::{ListingEntries, WholeListing};
use super::unsent_accesses::UnsentAccesses;
use crate::extent_page::AllExtents;

/// Kernel caches end so much before the leases that cover them.
const KERNEL_MARGIN: Duration = Duration::from_millis(10);

/// For how long the kernel may cache what a shared lease covers.
fn kernel_ttl(time: &LeaseTime) -> Duration {
    time.shared_left().saturating_sub(KERNEL_MARGIN)
}

/// Inodes that are looked at after an answer to find some that can leave.
const EVICTION_LOOKS: usize = 256;

/// Bounds of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CacheLimits {
    /// Inodes that are remembered, besides those of open files.
    pub inodes: usize,
    /// Names in directories that are remembered.
    pub names: usize,
}

/// The cache.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaseCache {
    limits: CacheLimits,
    pub(super) epoch: LeaseGeneration,
    pub(super) inodes: BTreeMap<InodeId, CachedInode>,
    names_known: usize,
    /// Bytes of files that are remembered.
    inline_bytes: usize,
    pub(super) requests: InFlightRequests,
    /// Requests whose answer may bring an exclusive lease.
    exclusive_requests: InFlightRequests,
    /// Exclusive leases that this mount has decided to give up, until the cluster has answered that.
    giving_up: InFlightMutations<InodeId>,
    pub(super) mutating: InFlightMutations<InodeId>,
    /// Those of them whose new attributes not even the holder of the exclusive lease can predict.
    pub(super) unpredicted: InFlightMutations<InodeId>,
    pub(super) mutating_names: InFlightMutations<(InodeId, Name)>,
    /// Open files, with the number of their cache pins: their leases are kept.
    pins: BTreeMap<InodeId, u32>,
    /// Given back, but the leader has not confirmed it: nothing is installed meanwhile.
    returning: BTreeMap<InodeId, ()>,
    /// Dropped here, to be given back.
    surplus: VecDeque<InodeId>,
    /// Until when the kernel may cache what it was sent about an inode, cached here or not: attributes, and names
    /// in it.
    kernel_ttls: BTreeMap<InodeId, (Duration, Duration)>,
    /// Inodes of which the kernel may cache access control lists, or that there are none. It requests them again
    /// together with attributes, but enforces those that it has on open files without a request: unlike attributes
    /// they have no TTL.
    kernel_acls: BTreeSet<InodeId>,
    /// When programs have read what, as far as the cluster does not know it. No recall is about that.
    pub(super) accesses: UnsentAccesses,
    /// Where the next look for something unused begins.
    hand: InodeId,
}

/// What the kernel may have cached about an inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KernelCached {
    /// Its attributes.
    pub attributes: bool,
    /// Names in it, present or absent.
    pub names: bool,
    /// Its access control lists.
    pub acls: bool,
}

impl KernelCached {
    fn at((attributes, names): (Duration, Duration), acls: bool, now: Duration) -> Self {
        Self { attributes: attributes > now, names: names > now, acls }
    }
}

impl LeaseCache {
    /// An empty cache of no lease epoch.
    pub fn new(limits: CacheLimits) -> Self {
        Self {
            limits,
            epoch: LeaseGeneration(0),
            inodes: BTreeMap::new(),
            names_known: 0,
            inline_bytes: 0,
            requests: InFlightRequests::default(),
            exclusive_requests: InFlightRequests::default(),
            giving_up: InFlightMutations::default(),
            mutating: InFlightMutations::default(),
            unpredicted: InFlightMutations::default(),
            mutating_names: InFlightMutations::default(),
            pins: BTreeMap::new(),
            returning: BTreeMap::new(),
            surplus: VecDeque::new(),
            kernel_ttls: BTreeMap::new(),
            kernel_acls: BTreeSet::new(),
            accesses: UnsentAccesses::default(),
            hand: InodeId(0),
        }
    }

    /// Inodes that are remembered.
    pub fn len(&self) -> usize {
        self.inodes.len()
    }

    /// Whether nothing is remembered.
    pub fn is_empty(&self) -> bool {
        self.inodes.is_empty()
    }

    /// Drops everything and goes over to the grants of another leader, or of the same one after it has
    /// taken all back. Answers what the kernel may still cache.
    pub fn adopt(&mut self, epoch: LeaseGeneration, now: Duration) -> Vec<(InodeId, KernelCached)> {
        self.epoch = epoch;
        (self.names_known, self.inline_bytes) = (0, 0);
        self.returning.clear();
        self.surplus.clear();
        self.inodes.clear();
        let (mut ttls, acls) = (std::mem::take(&mut self.kernel_ttls), std::mem::take(&mut self.kernel_acls));
        for inode in &acls {
            ttls.entry(*inode).or_default();
        }
        let cached =
            ttls.into_iter().map(|(inode, until)| (inode, KernelCached::at(until, acls.contains(&inode), now)));
        cached.filter(|(_, cached)| *cached != KernelCached::default()).collect()
    }

    /// A recall: the mount answers nothing about the inode from memory any more, and answers to earlier requests do
    /// not count. Answers what the kernel may have cached about it.
    pub fn recall(&mut self, inode: InodeId, exclusive: bool, now: Duration) -> KernelCached {
        self.requests.recalled(inode);
        if exclusive {
            self.exclusive_requests.recalled(inode);
        }
        self.forget(inode);
        let acls = self.kernel_acls.remove(&inode);
        KernelCached::at(self.kernel_ttls.remove(&inode).unwrap_or_default(), acls, now)
    }

    pub(super) fn forget(&mut self, inode: InodeId) {
        if let Some(cached) = self.inodes.remove(&inode) {
            self.names_known -= cached.names_known();
            self.inline_bytes -= cached.inline_bytes();
        }
    }

    /// Before a request is sent.
    pub fn begin_request(&mut self) -> InFlightRequest {
        self.requests.begin(self.epoch)
    }

    /// A request will have no answer.
    pub fn abandoned(&mut self, request: InFlightRequest) {
        self.requests.end(request);
    }

    /// An answer came, with leases or without.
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

    /// Leases of open files came back, with their attributes.
    pub fn reclaimed(
        &mut self,
        request: InFlightRequest,
        epoch: LeaseGeneration,
        sequence: CommitSequence,
        held: Vec<Attributes>,
    ) {
        let grant = LeaseGrant { generation: epoch, refused: Vec::new() };
        self.answered(request, Some(&grant), sequence, held.into_iter().map(Fact::Attributes).collect());
    }

    fn install(&mut self, request: &InFlightRequest, sequence: CommitSequence, fact: Fact) {
        let inode = fact.inode();
        let is_mutating = match &fact {
            // Other names of a directory are not touched by a change of one of them.
            Fact::Name { parent, name, .. } => self.mutating_names.contains(&(*parent, name.clone())),
            _ => self.mutating.contains(&inode),
        };
        let current = request.epoch == self.epoch && self.requests.is_current(request, inode);
        if is_mutating || !current || self.epoch.0 == 0 || self.is_returning(inode) {
            return;
        }
        let cached = self.inodes.entry(inode).or_default();
        cached.used = true;
        let more_names = match fact {
            Fact::Attributes(attributes) => {
                cached.set_attributes(self.accesses.shown(attributes), sequence);
                0
            }
            Fact::Name { name, inode, .. } => cached.set_name(name, inode),
            Fact::Parent { parent, .. } => {
                cached.parent = Some(parent);
                0
            }
            Fact::Target { target, .. } => {
                cached.target = Some(target);
                0
            }
            Fact::Xattr { name, value, .. } => {
                cached.set_xattr(name, value);
                0
            }
            Fact::XattrNames { names, .. } => {
                cached.set_xattr_names(names);
                0
            }
            Fact::Page { after, entries, end, .. } => cached.add_page(after, &entries, end),
            Fact::Extents { version, extents, .. } => {
                let more = cached.set_extents(version, extents);
                self.inline_bytes = self.inline_bytes.saturating_add_signed(more);
                0
            }
        };
        self.count_names(more_names);
    }

    pub(super) fn is_returning(&self, inode: InodeId) -> bool {
        self.returning.contains_key(&inode)
    }

    pub(super) fn count_names(&mut self, more: isize) {
        self.names_known = self.names_known.saturating_add_signed(more);
    }

    // --- What may be answered from here.

    fn is_valid(&self, time: &LeaseTime) -> bool {
        self.epoch.0 != 0 && time.generation == self.epoch && time.shared_valid()
    }

    fn read_cached(&mut self, inode: InodeId, time: &LeaseTime) -> Option<&mut CachedInode> {
        if !self.is_valid(time) || self.mutating.contains(&inode) {
            return None;
        }
        let cached = self.inodes.get_mut(&inode)?;
        cached.used = true;
        Some(cached)
    }

    /// Attributes.
    pub fn attributes(&mut self, inode: InodeId, time: &LeaseTime) -> Option<Attributes> {
        self.read_cached(inode, time)?.attributes
    }

    /// What a name stands for.
    pub fn name(&mut self, parent: InodeId, name: &Name, time: &LeaseTime) -> Option<KnownName> {
        if !self.is_valid(time) || self.is_mutating_name(parent, name) {
            return None;
        }
        let cached = self.inodes.get_mut(&parent)?;
        cached.used = true;
        cached.name(name)
    }

    fn is_mutating_name(&self, parent: InodeId, name: &Name) -> bool {
        !self.mutating_names.is_empty() && self.mutating_names.contains(&(parent, name.clone()))
    }

    /// Where `..` of a directory leads.
    pub fn parent(&mut self, inode: InodeId, time: &LeaseTime) -> Option<InodeId> {
        self.read_cached(inode, time)?.parent
    }

    /// The target of a symlink.
    pub fn target(&mut self, inode: InodeId, time: &LeaseTime) -> Option<Bytes> {
        self.read_cached(inode, time)?.target.clone()
    }

    /// An extended attribute; `Some(None)`: it does not exist.
    pub fn xattr(&mut self, inode: InodeId, name: &[u8], time: &LeaseTime) -> Option<Option<Bytes>> {
        self.read_cached(inode, time)?.xattr(name)
    }

    /// Names of all extended attributes.
    pub fn xattr_names(&mut self, inode: InodeId, time: &LeaseTime) -> Option<Vec<Bytes>> {
        self.read_cached(inode, time)?.xattr_names()
    }

    /// The kernel is about to get an access control list, or the answer that there is none, and caches it. Answers
    /// whether it may: that is, whether it is true now. From here on a recall invalidates it.
    pub fn let_kernel_cache_acl(
        &mut self,
        inode: InodeId,
        name: &[u8],
        value: Option<&Bytes>,
        time: &LeaseTime,
    ) -> bool {
        let is_true = self.xattr(inode, name, time).is_some_and(|known| known.as_ref() == value);
        if is_true {
            self.kernel_acls.insert(inode);
        }
        is_true
    }

    /// All extents of a file, if they are those of `version`.
    pub fn extents(&mut self, inode: InodeId, version: DataVersion, time: &LeaseTime) -> Option<AllExtents> {
        let (known, extents) = self.read_cached(inode, time)?.extents()?;
        (known == version).then(|| extents.clone())
    }

    /// Behind which cookie a page of entries is to begin that shows this name, or may show it, and the cookie that it
    /// has at least. None: no page is likely to.
    pub fn place_of(&mut self, directory: InodeId, name: &Name, time: &LeaseTime) -> Option<(u64, u64)> {
        match self.read_cached(directory, time) {
            Some(cached) => cached.place_of(name),
            None => Some((0, 0)),
        }
    }

    /// All entries of a directory, if all are known. Where the cluster's cookies are not known, they are
    /// numbered, if they are at most `most`.
    pub fn whole_listing(&mut self, directory: InodeId, most: usize, time: &LeaseTime) -> Option<WholeListing> {
        let cached = self.read_cached(directory, time)?;
        if let Some(whole) = cached.whole_listing() {
            return Some(whole);
        }
        let names = cached.all_names(most)?;
        // What they are is known from the attributes.
        let kinds: Option<_> = names.iter().map(|(_, inode)| Some(self.attributes(*inode, time)?.kind)).collect();
        self.read_cached(directory, time)?.number(names, kinds?).map(WholeListing::ByNameHash)
    }

    /// Of some entries of a directory: attributes, if they are cached, and the TTL of the name and of them; zero: the
    /// kernel may not cache them.
    pub fn listed(
        &mut self,
        directory: InodeId,
        entries: &ListingEntries,
        places: Range<usize>,
        time: &LeaseTime,
    ) -> Vec<(Option<Attributes>, Duration)> {
        let ttl = kernel_ttl(time);
        // A name by name is not needed then.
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

    /// The TTL of attributes that the kernel gets now; zero: it may not cache them.
    pub fn attribute_ttl(&mut self, inode: InodeId, time: &LeaseTime) -> Duration {
        let ttl = kernel_ttl(time);
        if ttl.is_zero() || self.attributes(inode, time).is_none() {
            return Duration::ZERO;
        }
        self.kernel_ttls_of(inode, time).0 = time.shared_expiry;
        ttl
    }

    /// The same for a name that stands for this inode, or for none.
    pub fn name_ttl(&mut self, parent: InodeId, name: &Name, stands_for: KnownName, time: &LeaseTime) -> Duration {
        let ttl = kernel_ttl(time);
        if ttl.is_zero() || self.name(parent, name, time) != Some(stands_for) {
            return Duration::ZERO;
        }
        self.kernel_ttls_of(parent, time).1 = time.shared_expiry;
        ttl
    }

    /// Those of these inodes whose attributes or access control lists the kernel may have cached.
    pub fn kernel_cached_among(&self, inodes: &[InodeId], now: Duration) -> Vec<InodeId> {
        let cached = |inode: &InodeId| self.kernel_cached(*inode, now);
        inodes.iter().copied().filter(|inode| cached(inode).attributes || cached(inode).acls).collect()
    }

    fn kernel_cached(&self, inode: InodeId, now: Duration) -> KernelCached {
        let until = self.kernel_ttls.get(&inode).copied().unwrap_or_default();
        KernelCached::at(until, self.kernel_acls.contains(&inode), now)
    }

    fn kernel_ttls_of(&mut self, inode: InodeId, time: &LeaseTime) -> &mut (Duration, Duration) {
        if self.kernel_ttls.len() > 2 * self.limits.inodes.max(1024) {
            self.kernel_ttls.retain(|_, (attributes, names)| *attributes > time.now || *names > time.now);
        }
        self.kernel_ttls.entry(inode).or_default()
    }

    /// A program opens a file whose bytes are of `version`. Answers whether the pages that the kernel has
    /// of it are of this version; from here on they are.
    pub fn opened(&mut self, inode: InodeId, version: DataVersion, time: &LeaseTime) -> bool {
        let Some(cached) = self.read_cached(inode, time) else { return false };
        cached.pages_of.replace(version) == Some(version)
    }

    /// A directory and those above it, as far as they were seen, valid or not.
    pub fn ancestors(&self, directory: InodeId) -> impl Iterator<Item = InodeId> {
        std::iter::successors(Some(directory), |at| self.inodes.get(at)?.parent.filter(|parent| parent != at))
    }

    /// Attributes as last seen, valid or not: no answer for a program while the inode exists.
    pub fn remembered(&self, inode: InodeId) -> Option<Attributes> {
        self.inodes.get(&inode)?.attributes
    }

    /// This mount changed the bytes of a file, through the kernel's pages, and nobody else did. `extents`:
    /// all that the file has now, as far as that is known.
    pub fn wrote(&mut self, inode: InodeId, before: DataVersion, after: DataVersion, extents: Option<AllExtents>) {
        let Some(cached) = self.inodes.get_mut(&inode) else { return };
        if cached.pages_of == Some(before) {
            cached.pages_of = Some(after);
        }
        if let Some(extents) = extents {
            let more = cached.set_extents(after, extents);
            self.inline_bytes = self.inline_bytes.saturating_add_signed(more);
        }
        self.evict();
    }

    /// The bytes of a file are the same, and in other blocks.
    pub fn forget_extents(&mut self, inode: InodeId) {
        if let Some(cached) = self.inodes.get_mut(&inode) {
            self.inline_bytes -= cached.inline_bytes();
            cached.forget_extents();
        }
    }

    /// What the kernel's pages show of a file was never committed and is lost.
    pub fn lost_bytes(&mut self, inode: InodeId) {
        if let Some(cached) = self.inodes.get_mut(&inode) {
            cached.pages_of = None;
        }
    }

    // --- Access times, which need no lease.

    /// A program reads something. Answers whether that changes the access time, as far as is known here.
    pub fn accessed(&mut self, inode: InodeId, at: Timestamp) -> bool {
        let known = self.inodes.get(&inode).and_then(|cached| cached.attributes);
        let is_due = known.is_some_and(|attributes| attributes.access_is_due(at));
        if is_due {
            self.note_access(inode, at);
        }
        is_due
    }

    /// A read changes the access time.
    pub fn note_access(&mut self, inode: InodeId, at: Timestamp) {
        self.accesses.note(inode, at);
        if let Some(attributes) = self.inodes.get_mut(&inode).and_then(|cached| cached.attributes.as_mut()) {
            *attributes = attributes.accessed(Some(at));
        }
    }

    /// What is to be sent to the cluster.
    pub fn accesses(&mut self) -> &mut UnsentAccesses {
        &mut self.accesses
    }

    // --- Exclusive leases. Their state is with the files; here is what recalls do to requests for them.

    /// Before a request is sent whose answer may bring an exclusive lease.
    pub fn begin_exclusive_request(&mut self) -> InFlightRequest {
        self.exclusive_requests.begin(self.epoch)
    }

    /// The cluster has answered that an exclusive lease is given up. A grant that was requested before does not
    /// count, because it may have been made before.
    pub fn gave_up(&mut self, inode: InodeId) {
        self.exclusive_requests.recalled(inode);
    }

    /// A message that ends an exclusive lease will be sent. It may overtake any request, so no grant counts until
    /// [`Self::end_giving_up`].
    pub fn begin_giving_up(&mut self, inode: InodeId) {
        self.giving_up.begin(&inode);
    }

    /// The cluster has answered it.
    pub fn end_giving_up(&mut self, inode: InodeId) {
        self.giving_up.end(&inode);
        self.gave_up(inode);
    }

    /// Whether the lease was recalled or given up since such a request, or is about to be.
    pub fn was_recalled(&self, request: &InFlightRequest, inode: InodeId) -> bool {
        self.exclusive_requests.was_recalled(request, inode) || self.giving_up.contains(&inode)
    }

    /// It was answered, about this inode, or not at all. Answers whether the lease was recalled
    /// or given up meanwhile.
    pub fn exclusive_answered(&mut self, request: InFlightRequest, inode: Option<InodeId>) -> bool {
        let recalled = inode.is_some_and(|inode| self.was_recalled(&request, inode));
        self.exclusive_requests.end(request);
        recalled
    }

    // --- Bounds.

    /// A program opened the file: memory pressure does not take its lease.
    pub fn pin(&mut self, inode: InodeId) {
        *self.pins.entry(inode).or_default() += 1;
    }

    /// The reverse of [`Self::pin`].
    pub fn unpin(&mut self, inode: InodeId) {
        if let Some(pins) = self.pins.get_mut(&inode) {
            *pins -= 1;
            if *pins == 0 {
                self.pins.remove(&inode);
            }
        }
    }

    /// The kernel has dropped the inode: under memory pressure its lease goes before others. Answers whether
    /// the kernel may have kept access control lists of it; that is not remembered any more.
    pub fn unused(&mut self, inode: InodeId) -> bool {
        if let Some(cached) = self.inodes.get_mut(&inode) {
            cached.used = false;
        }
        self.kernel_acls.remove(&inode)
    }

    /// Leases that memory pressure took and of which the kernel may have kept access control lists: it is
    /// to be made to forget them before the next [`Self::take_surplus`], and never keeps others meanwhile.
    pub fn surplus_acls(&mut self, limit: usize) -> Vec<InodeId> {
        let (surplus, acls) = (&self.surplus, &mut self.kernel_acls);
        surplus.iter().take(limit).copied().filter(|inode| acls.remove(inode)).collect()
    }

    /// Leases that memory pressure took and of which the kernel has nothing cached any more, at most
    /// `limit`, to be given back. Nothing is installed for them before [`Self::returned`].
    pub fn take_surplus(&mut self, limit: usize, now: Duration) -> Vec<InodeId> {
        let mut taken = Vec::new();
        while let Some(inode) = self.surplus.front().copied() {
            if taken.len() == limit || self.kernel_cached(inode, now) != KernelCached::default() {
                break;
            }
            self.surplus.pop_front();
            taken.push(inode);
        }
        taken
    }

    /// The leader has taken back leases that were returned in this epoch. It may have granted one of them again just
    /// before, so responses to earlier requests do not count for them.
    pub fn returned(&mut self, epoch: LeaseGeneration, inodes: &[InodeId]) {
        // In another epoch, the same inodes may be on their way back again.
        if epoch != self.epoch {
            return;
        }
        for inode in inodes {
            self.returning.remove(inode);
            self.requests.recalled(*inode);
        }
    }

    /// Second chance: what was not used since the hand came by last leaves.
    fn evict(&mut self) {
        let mut looked_at = 0;
        while self.inodes.len() > self.limits.inodes
            || self.names_known > self.limits.names
            || self.inline_bytes > tunables().cached_inline_bytes
        {
            // What is kept now is looked at again after the next answer.
            if looked_at == EVICTION_LOOKS {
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
            let kept = std::mem::take(&mut cached.used);
            if kept || self.pins.contains_key(&inode) || self.mutating.contains(&inode) {
                continue;
            }
            self.forget(inode);
            self.returning.insert(inode, ());
            self.surplus.push_back(inode);
        }
    }
}
