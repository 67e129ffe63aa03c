//! Remembers the latest edits of an access list, so that a process which had an earlier list receives only these.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_net::identity::AccessList;
use cairn_proto::protocol::access_list::{AccessEdit, AccessVersion};
use cairn_proto::tunables::tunables;

/// The edits that lead to the current list, oldest first, each with the digest of the list that it changes. Together
/// they fit into one message.
#[derive(Clone, Default)]
pub(crate) struct ListEdits(Arc<VecDeque<(u64, Arc<AccessEdit>)>>);

impl ListEdits {
    /// Returns these edits, followed by the one from `old` to `new`.
    pub(super) fn followed_by(&self, old: &AccessList, new: &AccessList) -> Self {
        if old.version().digest == new.version().digest {
            return self.clone();
        }
        let mut edits = (*self.0).clone();
        edits.push_back((old.version().digest, Arc::new(new.edit_since(old))));
        let size_of = |edit: &AccessEdit| (edit.removed.len() + edit.added.len()).max(1);
        let mut size: usize = edits.iter().map(|(_, edit)| size_of(edit)).sum();
        while size > tunables().access_entries_per_message {
            size -= edits.pop_front().map_or(size, |(_, oldest)| size_of(&oldest));
        }
        Self(Arc::new(edits))
    }

    /// Returns the edits since a list, or none if that list is not remembered.
    pub(crate) fn since(&self, known: AccessVersion) -> Vec<AccessEdit> {
        let first = self.0.iter().rposition(|(digest, _)| *digest == known.digest).unwrap_or(self.0.len());
        self.0.range(first..).map(|(_, edit)| (**edit).clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
    use cairn_proto::tunables::Tunables;

    use super::*;

    #[test]
    fn edits_are_remembered_while_they_fit_into_one_message() {
        Tunables { access_entries_per_message: 3, ..Tunables::PRODUCTION }.install();
        let servers = |count: u8| (0..count).map(|number| AccessEntry::ChunkServer(number.to_string())).collect();
        let lists = [0, 1, 3, 4].map(|count| AccessList::new(0, RecordPolicy::Required, servers(count)));
        let remembered = |last: usize| {
            let edits =
                lists[..=last].windows(2).fold(ListEdits::default(), |edits, it| edits.followed_by(&it[0], &it[1]));
            lists.each_ref().map(|list| edits.since(list.version()).len())
        };
        assert_eq!((remembered(2), remembered(3)), ([2, 1, 0, 0], [0, 2, 1, 0]));
    }
}
