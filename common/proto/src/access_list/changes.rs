//! Describes an access list by its differences from an earlier one, so that a join or a revocation costs each process a
//! few entries instead of the whole list.

use std::collections::HashSet;

use crate::codec;
use crate::protocol::access_list::{AccessChanges, AccessEdit, AccessEntry};

use super::AccessList;

impl AccessList {
    /// Returns the edit that turns the entries of `old` into those of this list. The entries that both lists contain
    /// must have the same order in both, which is the case for lists that were read from the state.
    pub fn edit_since(&self, old: &Self) -> AccessEdit {
        // Encoding an entry cannot fail: it has no unsupported type.
        let encoded =
            |list: &Self| Vec::from_iter(list.entries().iter().map(|it| codec::encode(it).unwrap_or_default()));
        let (before, after) = (encoded(old), encoded(self));
        let missing = |of: &[Vec<u8>], from: &[Vec<u8>]| {
            let present: HashSet<&Vec<u8>> = from.iter().collect();
            Vec::from_iter((0..).zip(of).filter(|(_, entry)| !present.contains(entry)).map(|(index, _)| index))
        };
        let entry = |index: u32| (index, self.entries()[index as usize].clone());
        AccessEdit {
            removed: missing(&before, &after),
            added: missing(&after, &before).into_iter().map(entry).collect(),
        }
    }

    /// Returns the list that results from the changes, or `None` if they were not made for this list.
    pub fn with_changes(&self, changes: AccessChanges) -> Option<Self> {
        let entries = changes.edits.into_iter().fold(self.entries().to_vec(), edited);
        let list = Self::new(changes.version.changes, changes.policy, entries).with_lineage(changes.version.lineage);
        (list.version() == changes.version).then_some(list)
    }
}

fn edited(entries: Vec<AccessEntry>, edit: AccessEdit) -> Vec<AccessEntry> {
    let kept = (0..).zip(entries).filter(|(index, _)| edit.removed.binary_search(index).is_err());
    let (mut kept, mut result) = (kept.map(|(_, entry)| entry), Vec::new());
    for (index, entry) in edit.added {
        result.extend(kept.by_ref().take((index as usize).saturating_sub(result.len())));
        result.push(entry);
    }
    result.extend(kept);
    result
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::protocol::access_list::RecordPolicy;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn list(servers: &BTreeSet<u8>) -> AccessList {
        let entries = servers.iter().map(|number| AccessEntry::ChunkServer(number.to_string()));
        AccessList::new(1, RecordPolicy::Required, entries.collect())
    }

    proptest! {
        #[test]
        fn a_chain_of_edits_yields_the_last_list_or_none(
            sets in vec(btree_set(0..12u8, 0..12), 2..5),
            other in btree_set(0..12u8, 0..12),
        ) {
            let lists: Vec<AccessList> = sets.iter().map(list).collect();
            let last = lists.last().unwrap();
            let edits = lists.windows(2).map(|pair| pair[1].edit_since(&pair[0])).collect();
            let changes = AccessChanges { version: last.version(), policy: last.policy(), edits };
            let result = lists[0].with_changes(changes.clone()).unwrap();
            prop_assert_eq!(result.entries(), last.entries());
            prop_assert!(list(&other).with_changes(changes).is_none_or(|result| result.entries() == last.entries()));
        }
    }
}
