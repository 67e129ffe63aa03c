//! Remembers the inodes that the latest lookups at the leader have found. Linux looks a name up before it removes or
//! renames it, but a contended directory has no lease under which the client could cache the result. A mutation that
//! does not suspend the inode's cache entry makes the leader recall it from the sender. A wrong inode does no harm.

use std::collections::VecDeque;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, Query, QueryResult};
use parking_lot::Mutex;

/// The number of lookups that are remembered. Other threads make few between a lookup and its mutation.
const LOOKUPS: usize = 32;

/// The directory, the name and the inode of each lookup, the latest first.
#[derive(Debug, Default)]
pub(super) struct FoundNames(Mutex<VecDeque<(InodeId, Name, InodeId)>>);

impl FoundNames {
    /// Records the response to a query if it is a successful lookup.
    pub(super) fn note(&self, query: &Query, result: &Result<QueryResult, FsError>) {
        if let (Query::Lookup { parent, name }, Ok(QueryResult::Attributes(child))) = (query, result) {
            let mut found = self.0.lock();
            found.retain(|(directory, known, _)| (directory, known) != (parent, name));
            found.truncate(LOOKUPS - 1);
            found.push_front((*parent, name.clone(), child.inode));
        }
    }

    /// Returns the different inodes that a mutation's names have referred to, and forgets these names.
    pub(super) fn take(&self, mutation: &Mutation) -> Vec<InodeId> {
        let mut inodes = Vec::new();
        for (parent, name) in mutation.entries() {
            let mut found = self.0.lock();
            let place = found.iter().position(|(directory, known, _)| *directory == parent && known == name);
            inodes.extend(place.and_then(|place| found.remove(place)).map(|(.., inode)| inode));
        }
        inodes.dedup();
        inodes
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::clock::Timestamp;
    use cairn_proto::protocol::metadata::NodeKind;

    use super::*;
    use crate::samples::{attributes_at, name};

    #[test]
    fn the_latest_lookups_are_remembered_until_their_names_change() {
        let (found, parent) = (FoundNames::default(), InodeId::ROOT);
        for number in 0..=LOOKUPS as u64 {
            let child = attributes_at(InodeId(100 + number), NodeKind::File, Timestamp::default());
            found.note(&Query::Lookup { parent, name: name(number) }, &Ok(QueryResult::Attributes(child)));
        }
        let take = |number: u64| found.take(&Mutation::Unlink { parent, name: name(number) });
        assert_eq!([0, 1, 1].map(take), [vec![], vec![InodeId(101)], vec![]]);
    }
}
