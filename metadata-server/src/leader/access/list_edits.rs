//! Remembers the latest edits of an access list, so that a process which had an earlier list receives only these.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_net::identity::AccessList;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::{AccessEdit, AccessEntry, AccessVersion};
use cairn_proto::tunables::tunables;

/// The recent history of a list.
#[derive(Clone, Default)]
pub(crate) struct ListEdits {
    /// The edits that lead to the current list, oldest first, each with the digest of the list that it changes. Together
    /// they fit into one message.
    edits: Arc<VecDeque<(u64, Arc<AccessEdit>)>>,
    /// The change counter of the last list that did more than add members.
    restricted: u64,
}

/// Returns whether an edit may take away access. A certificate's first grant does so only if the certificate is already
/// known, because it then had no restriction.
fn restricts(edit: &AccessEdit, old: &AccessList) -> bool {
    let is_restriction = |entry: &AccessEntry| match entry {
        AccessEntry::Revocation(_) => true,
        AccessEntry::Key(record) => record.is_revoked,
        AccessEntry::Grant(name, _) => old.has_name(Role::Mount, name),
        AccessEntry::ChunkServer(_) | AccessEntry::Permit(_) | AccessEntry::Catalog(_) => false,
    };
    !edit.removed.is_empty() || edit.added.iter().any(|(_, entry)| is_restriction(entry))
}

impl ListEdits {
    /// Returns these edits, followed by the one from `old` to `new`.
    pub(super) fn followed_by(&self, old: &AccessList, new: &AccessList) -> Self {
        if old.version().digest == new.version().digest {
            return self.clone();
        }
        let (mut edits, edit) = ((*self.edits).clone(), new.edit_since(old));
        let is_restricted = restricts(&edit, old) || old.policy() != new.policy();
        edits.push_back((old.version().digest, Arc::new(edit)));
        let size_of = |edit: &AccessEdit| (edit.removed.len() + edit.added.len()).max(1);
        let mut size: usize = edits.iter().map(|(_, edit)| size_of(edit)).sum();
        while size > tunables().access_entries_per_message {
            size -= edits.pop_front().map_or(size, |(_, oldest)| size_of(&oldest));
        }
        Self { edits: Arc::new(edits), restricted: if is_restricted { new.version().changes } else { self.restricted } }
    }

    /// Returns whether a process with this list may admit a peer that it must not admit.
    pub(crate) fn has_restriction_since(&self, known: AccessVersion) -> bool {
        self.restricted > known.changes
    }

    /// Returns the edits since a list, or none if that list is not remembered.
    pub(crate) fn since(&self, known: AccessVersion) -> Vec<AccessEdit> {
        let first = self.edits.iter().rposition(|(digest, _)| *digest == known.digest).unwrap_or(self.edits.len());
        self.edits.range(first..).map(|(_, edit)| (**edit).clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::access_list::RecordPolicy;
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
