//! The cached entries of a directory, as the server returned them in one pass over the directory.

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{DirectoryEntry, NodeKind};
use cairn_proto::tunables::tunables;

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ListingEntry {
    /// The position at which a listing continues after this entry.
    pub cookie: u64,
    /// The file name.
    pub name: Name,
    /// The inode that the entry refers to.
    pub inode: InodeId,
    /// The inode's kind, which never changes.
    pub kind: NodeKind,
}

impl From<&DirectoryEntry> for ListingEntry {
    fn from(entry: &DirectoryEntry) -> Self {
        Self { cookie: entry.cookie, name: entry.name.clone(), inode: entry.inode, kind: entry.kind }
    }
}

/// Directory entries in the order of their cookies. The cache shares this list with the listings that applications have
/// in progress.
pub type ListingEntries = Arc<Vec<ListingEntry>>;

/// All entries of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WholeListing {
    /// The entries are in the server's order and have the server's cookies.
    ByCookie(ListingEntries),
    /// The entries are in the order of [`by_name_hash`]. The server does not understand these cookies.
    ByNameHash(ListingEntries),
}

/// The number of possible name hashes.
pub const NAME_HASHES: u64 = 1 << 30;

/// Orders entries by a hash of their names, and uses each entry's hash as its cookie. After changing a directory, the
/// client knows the file names but not the server's cookies. A hash stays valid when other names are added or removed,
/// and can be computed again from the server's listing. Entries with the same hash keep their order.
pub fn by_name_hash(mut entries: Vec<ListingEntry>) -> ListingEntries {
    for entry in &mut entries {
        // The hash is FNV-1a, followed by one more multiplication that carries the last byte into the high bits.
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = entry.name.as_bytes().iter().fold(0xcbf2_9ce4_8422_2325, step).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        entry.cookie = hash >> (u64::BITS - NAME_HASHES.ilog2());
    }
    entries.sort_by_key(|entry| entry.cookie);
    Arc::new(entries)
}

/// The prefix of the server's listing that has been read so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Listing {
    entries: ListingEntries,
    /// The cookie of the last entry that was read.
    position: u64,
    /// Whether the listing is complete.
    end: bool,
}

impl Listing {
    /// Returns the listing of an empty directory.
    pub(super) fn empty() -> Self {
        Self { end: true, position: u64::MAX, ..Self::default() }
    }

    /// Appends the page that follows the cookie `after`, if the page continues this listing. Returns whether the page
    /// completes the listing, or `None` if the listing would become too long.
    pub(super) fn add_page(&mut self, after: u64, page: &[DirectoryEntry], end: bool) -> Option<bool> {
        if self.end || self.position != after {
            return Some(false);
        }
        if self.entries.len() + page.len() > tunables().cached_listing_entries {
            return None;
        }
        Arc::make_mut(&mut self.entries).extend(page.iter().map(ListingEntry::from));
        self.position = page.last().map_or(self.position, |entry| entry.cookie);
        self.end = end;
        Some(end)
    }

    /// Returns the entries that have been read so far.
    pub(super) fn entries(&self) -> &ListingEntries {
        &self.entries
    }

    /// Returns the cookie after which the next page begins, or `None` if the listing is complete.
    pub(super) fn next_page(&self) -> Option<u64> {
        (!self.end).then_some(self.position)
    }

    /// Returns the entries if the listing is complete.
    pub(super) fn whole(&self) -> Option<&ListingEntries> {
        self.end.then_some(&self.entries)
    }
}
