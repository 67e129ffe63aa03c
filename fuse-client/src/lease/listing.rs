//! The entries of a directory, as they were read in one go.

use std::sync::Arc;

use cairn_common::ids::InodeId;
use cairn_common::name::Name;
use cairn_common::protocol::metadata::{DirectoryEntry, NodeKind};
use cairn_common::tunables::tunables;

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ListingEntry {
    /// Where to go on behind it.
    pub cookie: u64,
    /// Its name.
    pub name: Name,
    /// Its inode.
    pub inode: InodeId,
    /// The inode's kind, which never changes.
    pub kind: NodeKind,
}

impl From<&DirectoryEntry> for ListingEntry {
    fn from(entry: &DirectoryEntry) -> Self {
        Self { cookie: entry.cookie, name: entry.name.clone(), inode: entry.inode, kind: entry.kind }
    }
}

/// Entries in the order of their cookies, shared with the listings that programs are at.
pub type ListingEntries = Arc<Vec<ListingEntry>>;

/// All entries of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WholeListing {
    /// In the order of the server, with its cookies.
    ByCookie(ListingEntries),
    /// In the order of [`by_name_hash`]. The server does not understand these cookies.
    ByNameHash(ListingEntries),
}

/// The number of different name hashes.
pub const NAME_HASHES: u64 = 1 << 30;

/// Orders entries by a hash of their names, which becomes their cookie. After a local mutation the client knows the names
/// of a directory but not the server's cookies. A hash stays valid when other names come and go, and can be computed again
/// from a listing of the server. Entries with the same hash keep their order.
pub fn by_name_hash(mut entries: Vec<ListingEntry>) -> ListingEntries {
    for entry in &mut entries {
        // FNV-1a, and one more multiplication that carries the last byte into the high bits.
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = entry.name.as_bytes().iter().fold(0xcbf2_9ce4_8422_2325, step).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        entry.cookie = hash >> (u64::BITS - NAME_HASHES.ilog2());
    }
    entries.sort_by_key(|entry| entry.cookie);
    Arc::new(entries)
}

/// The cluster's entries, from the first on, as far as they were read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Listing {
    entries: ListingEntries,
    /// Read up to here.
    position: u64,
    /// None is behind these.
    end: bool,
}

impl Listing {
    /// Of a directory without entries.
    pub(super) fn empty() -> Self {
        Self { end: true, position: u64::MAX, ..Self::default() }
    }

    /// Takes in a page that follows `after`, if it continues this; answers whether it is complete with it,
    /// or `None` if it became too long.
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

    /// The entries, as far as they were read.
    pub(super) fn entries(&self) -> &ListingEntries {
        &self.entries
    }

    /// Where to go on, unless these are all.
    pub(super) fn next_page(&self) -> Option<u64> {
        (!self.end).then_some(self.position)
    }

    /// The entries, if they are all.
    pub(super) fn whole(&self) -> Option<&ListingEntries> {
        self.end.then_some(&self.entries)
    }
}
