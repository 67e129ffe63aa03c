//! The leader's in-memory state for the access lists that chunk servers offer after a restore or a recovery.

use std::collections::{BTreeMap, BTreeSet};

use cairn_net::identity::AccessList;
use cairn_proto::protocol::access_list::{AccessEntry, AccessPage, AccessVersion};
use parking_lot::Mutex;

/// The lists that have arrived in this term. A new leader receives them again.
#[derive(Default)]
pub(crate) struct Offers(Mutex<Received>);

#[derive(Default)]
struct Received {
    /// The version of the merged list of each server.
    merged: BTreeMap<String, AccessVersion>,
    /// The first pages of the lists that are arriving.
    partial: BTreeMap<String, (AccessVersion, Vec<AccessEntry>)>,
}

impl Offers {
    /// Adds a page that begins at the index `from`. Returns the whole list, or the index of its next entry.
    pub(crate) fn receive(&self, server: &str, from: u64, page: AccessPage) -> Result<AccessList, u64> {
        let mut received = self.0.lock();
        let earlier = received.partial.remove(server).filter(|(version, _)| from > 0 && *version == page.version);
        let mut entries = earlier.map(|(_, entries)| entries).unwrap_or_default();
        if entries.len() as u64 != from {
            return Err(0);
        }
        entries.extend(page.entries);
        if page.more {
            let next = entries.len() as u64;
            received.partial.insert(server.to_owned(), (page.version, entries));
            return Err(next);
        }
        Ok(AccessList::new(page.version.changes, page.policy, entries).with_lineage(page.version.lineage))
    }

    /// Returns whether a list with this version has been merged. Most servers have the same one.
    pub(crate) fn is_merged(&self, version: AccessVersion) -> bool {
        self.0.lock().merged.values().any(|merged| *merged == version)
    }

    /// Records that the list of a server has been merged.
    pub(crate) fn note_merged(&self, server: &str, version: AccessVersion) {
        self.0.lock().merged.insert(server.to_owned(), version);
    }

    /// Returns the servers whose lists have been merged.
    pub(crate) fn heard(&self) -> BTreeSet<String> {
        self.0.lock().merged.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::access_list::RecordPolicy;

    use super::*;

    #[test]
    fn only_consecutive_pages_of_one_version_make_a_list() {
        let list =
            |changes| AccessList::new(changes, RecordPolicy::Required, (0..3).map(AccessEntry::Permit).collect());
        let (offers, old, new) = (Offers::default(), list(1), list(2));
        let receive = |list: &AccessList, from: usize, limit| {
            offers.receive("a", from as u64, list.page(from, limit, false)).map(|list| list.version())
        };
        assert_eq!([receive(&old, 0, 0), receive(&old, 0, 2), receive(&new, 2, 2)], [Err(0), Err(2), Err(0)]);
        assert_eq!([receive(&new, 0, 1), receive(&new, 2, 2)], [Err(1), Err(0)]);
        assert_eq!([receive(&new, 0, 2), receive(&new, 2, 2)], [Err(2), Ok(new.version())]);
    }
}
