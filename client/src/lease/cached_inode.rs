//! The cached state of one leased inode. All of this state is dropped when the inode's lease ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{CommitSequence, DataVersion, InodeId};
use cairn_proto::inode_flags::is_hidden_xattr;
use cairn_proto::limits::POSIX_ACL_MAX_BYTES;
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::metadata::{Attributes, DirectoryEntry, NodeKind, XattrPresence};
use cairn_proto::tunables::tunables;

use super::entry_credit::EntryCredit;
use super::listing::{Listing, ListingEntries, ListingEntry, WholeListing, by_name_hash};
use super::name_ranges::NameRanges;
use super::prefix::Prefix;
use crate::cluster::extent_page::AllExtents;

/// The longest value of an extended attribute that is cached, in bytes. Every access control list fits.
const XATTR_VALUE_MAX_BYTES: usize = POSIX_ACL_MAX_BYTES;

/// The cached result of looking up a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KnownName {
    /// The name refers to this inode.
    Present(InodeId),
    /// The name does not exist.
    Absent,
}

/// The cached state of one inode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CachedInode {
    /// The commit sequence number at which `attributes` were read.
    pub(super) sequence: CommitSequence,
    pub(super) attributes: Option<Attributes>,
    pub(super) target: Option<Bytes>,
    xattrs: BTreeMap<Bytes, Option<Bytes>>,
    xattr_names: Option<Vec<Bytes>>,
    /// The kinds of extended attributes that a directory has, if a recall of entries has dropped `attributes`.
    kept_presence: Option<XattrPresence>,
    pub(super) credit: EntryCredit,
    /// For a directory, the inode that `..` refers to.
    pub(super) parent: Option<InodeId>,
    /// All extents of a file, and the data version that they belong to.
    extents: Option<(DataVersion, AllExtents)>,
    names: BTreeMap<Name, Option<InodeId>>,
    /// Whether `names` is complete, so that any other name is known not to exist.
    complete: bool,
    /// If `names` is not complete, these ranges tell which other names are known not to exist.
    ranges: NameRanges,
    /// The server's listing of the directory. The listing is dropped when an entry changes.
    listing: Option<Listing>,
    /// The entries of `names` in the order of their name hashes, built on demand. This order is needed after a mutation
    /// by this client. The client then knows the names, but does not know where the server lists each name.
    numbered: Option<ListingEntries>,
    /// The data version of the pages in the kernel's page cache.
    pub(super) pages_of: Option<DataVersion>,
    /// The data version that a page lease covers. Attributes replace it.
    pub(super) page_lease: Option<DataVersion>,
    /// The start of a file's data that the last recall has left. It outlasts newer attributes, but not an own mutation.
    pub(super) prefix: Option<Prefix>,
    /// Whether the inode has been used since the last eviction scan that visited the inode.
    pub(super) used: bool,
}

impl CachedInode {
    pub(super) fn set_attributes(&mut self, attributes: Attributes, sequence: CommitSequence) {
        // Responses may arrive out of order, so the highest sequence number wins.
        if self.attributes.is_none() || sequence >= self.sequence {
            self.sequence = self.sequence.max(sequence);
            (self.attributes, self.page_lease) = (Some(attributes), None);
        }
    }

    /// Returns the version of a file's data that the lease covers.
    pub(super) fn leased_version(&self) -> Option<DataVersion> {
        let file = self.attributes.filter(|known| known.kind == NodeKind::File);
        file.map(|known| known.data_version).or(self.page_lease)
    }

    pub(super) fn name(&self, name: &Name) -> Option<KnownName> {
        match self.names.get(name) {
            Some(Some(inode)) => Some(KnownName::Present(*inode)),
            Some(None) => Some(KnownName::Absent),
            None => self.would_be_cached(name).then_some(KnownName::Absent),
        }
    }

    /// Returns whether `names` would contain this name if the name existed.
    fn would_be_cached(&self, name: &Name) -> bool {
        self.complete || self.ranges.excludes(name)
    }

    /// Returns whether the client has seen the entries around a name.
    pub(super) fn knows_neighbors(&self, name: &Name) -> bool {
        self.complete || self.ranges.covers(name)
    }

    /// Records what a name refers to.
    pub(super) fn set_name(&mut self, name: Name, inode: Option<InodeId>) {
        let known = if inode.is_none() && self.would_be_cached(&name) {
            self.names.remove(&name)
        } else {
            self.make_room(1);
            // Recording an unknown name as absent does not change the directory's listing, so the cached listing stays
            // valid in that case.
            self.names.insert(name, inode)
        };
        if known.flatten() != inode {
            self.forget_listing();
        }
    }

    /// Drops all names if the directory has no room for `more` names. The dropped names are recorded in a Bloom filter.
    /// For almost every name that was known not to exist, the client therefore still knows this and can create the name
    /// locally.
    fn make_room(&mut self, more: usize) {
        if self.names.len() + more <= tunables().names_per_directory {
            return;
        }
        if std::mem::take(&mut self.complete) {
            self.ranges.add(None, None);
        }
        for (name, _) in std::mem::take(&mut self.names).iter().filter(|(_, inode)| inode.is_some()) {
            self.ranges.note_dropped(name);
        }
    }

    /// Adds entries that are consecutive in the order of their names. `start` and `end` say whether they include the
    /// directory's first and last entry.
    pub(super) fn add_neighbors(&mut self, names: Vec<(Name, InodeId)>, start: bool, end: bool) {
        let (first, last) = (names.first().map(|(name, _)| name), names.last().map(|(name, _)| name));
        if !self.complete && (first.is_some() || (start && end)) {
            self.make_room(names.len());
            self.ranges.add(first.filter(|_| !start), last.filter(|_| !end));
            self.names.extend(names.into_iter().map(|(name, inode)| (name, Some(inode))));
        }
    }

    /// Removes a name from the cache.
    pub(super) fn forget_name(&mut self, name: &Name) {
        (self.complete, self.ranges) = (false, NameRanges::default());
        self.forget_listing();
        self.names.remove(name);
    }

    /// Drops what a change of these entries outdates, and returns the dropped attributes.
    pub(super) fn forget_entries(&mut self, names: &[Name]) -> Option<Attributes> {
        names.iter().for_each(|name| self.forget_name(name));
        self.kept_presence = self.xattr_presence();
        self.attributes.take()
    }

    fn xattr_presence(&self) -> Option<XattrPresence> {
        self.attributes.map(|known| known.xattrs).or(self.kept_presence)
    }

    /// Returns the memory usage of the directory's entries, as a number of cached names.
    pub(super) fn names_known(&self) -> usize {
        self.names.len() + self.ranges.weight()
    }

    /// Records that this is a new, empty directory in `parent`.
    pub(super) fn set_empty(&mut self, parent: InodeId) {
        self.names.clear();
        (self.parent, self.complete) = (Some(parent), true);
        (self.listing, self.numbered) = (Some(Listing::empty()), None);
    }

    /// Drops the cached listing because the entries have changed. The individual names stay cached.
    pub(super) fn forget_listing(&mut self) {
        (self.listing, self.numbered) = (None, None);
    }

    /// Adds the page of entries that follows the cookie `after`.
    pub(super) fn add_page(&mut self, after: u64, entries: &[DirectoryEntry], end: bool) {
        // A complete listing stays cached, because reading its first page again adds nothing.
        let is_whole = self.listing.as_ref().is_some_and(|listing| listing.whole().is_some());
        if is_whole && self.complete {
            return;
        }
        if after == 0 {
            self.listing = Some(Listing::default());
        }
        let continued = self.listing.as_mut().map(|listing| listing.add_page(after, entries, end));
        if continued == Some(None) {
            self.listing = None;
        }
        match &self.listing {
            Some(listing) if continued == Some(Some(true)) => {
                (self.complete, self.ranges) = (true, NameRanges::default());
                self.numbered = None;
                let all = listing.whole().into_iter().flat_map(|entries| entries.iter());
                self.names = all.map(|entry| (entry.name.clone(), Some(entry.inode))).collect();
            }
            // All names are known already.
            _ if self.complete => {}
            _ => {
                self.make_room(entries.len());
                self.names.extend(entries.iter().map(|entry| (entry.name.clone(), Some(entry.inode))));
            }
        }
    }

    /// Locates the page of the listing that contains this name or may contain it. Returns the cookie after which the
    /// page should begin, and a lower bound for the name's cookie. Returns `None` if no page is likely to contain the
    /// name.
    pub(super) fn place_of(&self, name: &Name) -> Option<(u64, u64)> {
        let Some(listing) = &self.listing else {
            let may_be_listed = !self.complete && self.names.len() < tunables().cached_listing_entries;
            return may_be_listed.then_some((0, 0));
        };
        let entries = listing.entries();
        if let Some(place) = entries.iter().position(|entry| entry.name == *name) {
            return Some((place.checked_sub(1).map_or(0, |before| entries[before].cookie), entries[place].cookie));
        }
        // If the name exists, it is among the entries that have not been read yet.
        listing.next_page().map(|after| (after, after + 1))
    }

    /// Returns the directory's complete listing, or `None` if this inode does not have a complete listing cached. The
    /// entries are in the server's order if that order is known, and are sorted by name hash otherwise.
    pub(super) fn whole_listing(&self) -> Option<WholeListing> {
        let by_cookie = self.listing.as_ref().and_then(Listing::whole).cloned().map(WholeListing::ByCookie);
        by_cookie.or_else(|| self.numbered.clone().map(WholeListing::ByNameHash))
    }

    /// Returns whether `entries` is the directory's complete and current listing.
    pub(super) fn is_whole(&self, entries: &ListingEntries) -> bool {
        let listing = self.listing.as_ref().and_then(Listing::whole);
        [listing, self.numbered.as_ref()].into_iter().flatten().any(|known| Arc::ptr_eq(known, entries))
    }

    /// Returns all names in the directory, if all names are known and their number does not exceed `most`.
    pub(super) fn all_names(&self, most: usize) -> Option<Vec<(Name, InodeId)>> {
        if !self.complete || self.names.len() > most {
            return None;
        }
        Some(self.names.iter().filter_map(|(name, inode)| Some((name.clone(), (*inode)?))).collect())
    }

    /// Returns the inodes of the cached entries, in the order of their names.
    pub(super) fn by_name(&self) -> Vec<InodeId> {
        self.names.values().flatten().copied().collect()
    }

    /// Assigns cookies to the names from [`Self::all_names`]. Returns `None` if two names would get the same cookie.
    pub(super) fn number(&mut self, names: Vec<(Name, InodeId)>, kinds: Vec<NodeKind>) -> Option<ListingEntries> {
        let entry = |((name, inode), kind)| ListingEntry { cookie: 0, name, inode, kind };
        let entries = by_name_hash(names.into_iter().zip(kinds).map(entry).collect());
        let are_distinct = entries.is_sorted_by(|one, next| one.cookie < next.cookie);
        are_distinct.then(|| self.numbered.insert(entries).clone())
    }

    /// Returns the cached value of an extended attribute, or `Some(None)` if it is known not to exist.
    pub(super) fn xattr(&self, name: &[u8]) -> Option<Option<Bytes>> {
        if let Some(known) = self.xattrs.get(name) {
            return Some(known.clone());
        }
        let has_none = self.xattr_presence().is_some_and(|presence| !presence.may_have(name))
            || (!is_hidden_xattr(name)
                && self.xattr_names.as_ref().is_some_and(|names| !names.iter().any(|known| known == name)));
        has_none.then_some(None)
    }

    /// Returns the names of all extended attributes, if they are known.
    pub(super) fn xattr_names(&self) -> Option<Vec<Bytes>> {
        let has_none = self.xattr_presence().is_some_and(|presence| !presence.any());
        if has_none { Some(Vec::new()) } else { self.xattr_names.clone() }
    }

    pub(super) fn set_xattr_names(&mut self, names: Vec<Bytes>) {
        self.xattr_names = Some(names);
    }

    /// Removes an extended attribute from the cache.
    pub(super) fn forget_xattr(&mut self, name: &[u8]) {
        self.xattrs.remove(name);
        self.xattr_names = None;
    }

    pub(super) fn set_xattr(&mut self, name: Bytes, value: Option<Bytes>) {
        let fits = value.as_ref().is_none_or(|value| value.len() <= XATTR_VALUE_MAX_BYTES);
        // There is always room for the ACLs, because a local create needs the default ACL.
        let has_room = self.xattrs.len() < tunables().cached_xattrs || AclKind::of_xattr(&name).is_some();
        if fits && (has_room || self.xattrs.contains_key(&name)) {
            self.xattrs.insert(name, value);
        } else {
            self.xattrs.remove(&name);
        }
    }

    pub(super) fn forget_xattrs(&mut self) {
        self.xattrs.clear();
        self.xattr_names = None;
    }

    pub(super) fn extents(&self) -> Option<(DataVersion, &AllExtents)> {
        self.extents.as_ref().map(|(version, extents)| (*version, extents))
    }

    /// Caches the file's extents. Returns the change in the number of cached inline bytes.
    pub(super) fn set_extents(&mut self, version: DataVersion, extents: AllExtents) -> isize {
        let before = self.inline_bytes();
        self.extents = (extents.as_slice().len() <= tunables().cached_extents).then_some((version, extents));
        self.inline_bytes() as isize - before as isize
    }

    pub(super) fn forget_extents(&mut self) {
        self.extents = None;
    }

    /// Returns the number of file bytes in the cached inline extents.
    pub(super) fn inline_bytes(&self) -> usize {
        let inline = |extent: &Extent| match &extent.content {
            ExtentContent::Inline(bytes) => bytes.len(),
            _ => 0,
        };
        self.extents.iter().flat_map(|(_, extents)| extents.as_slice()).map(inline).sum()
    }
}
