//! Lets the commits of clients that write one file share an entry. A commit waits while an entry with another commit of
//! its file is in flight, but only until any entry finishes or is submitted. A client commits one change of a file at a
//! time, so a file's only writer never waits.

use std::collections::BTreeSet;

use cairn_meta_namespace::command::Action;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Mutation;

/// Returns the file whose data an action commits.
pub(super) fn committed_by(action: &Action) -> Option<InodeId> {
    match action {
        Action::Mutate { mutation: Mutation::CommitStored { inode, .. } | Mutation::Flush { inode, .. }, .. } => {
            Some(*inode)
        }
        _ => None,
    }
}

/// Decides whether the waiting proposals are due.
#[derive(Default)]
pub(super) struct SharedFiles {
    in_flight: BTreeSet<InodeId>,
    is_due: bool,
}

impl SharedFiles {
    pub(super) fn is_due(&self) -> bool {
        self.is_due || self.in_flight.is_empty()
    }

    /// Records a new proposal, which may commit a file.
    pub(super) fn arrived(&mut self, file: Option<InodeId>) {
        self.is_due |= file.is_none_or(|file| !self.in_flight.contains(&file));
    }

    /// Records an entry that commits these files, and whether it has left proposals waiting.
    pub(super) fn submitted(&mut self, files: impl IntoIterator<Item = InodeId>, more_wait: bool) {
        self.in_flight.extend(files);
        self.is_due = more_wait;
    }

    /// Records the end of an entry that has committed these files, and whether proposals are waiting.
    pub(super) fn finished(&mut self, files: impl IntoIterator<Item = InodeId>, any_wait: bool) {
        for file in files {
            self.in_flight.remove(&file);
        }
        self.is_due = any_wait;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeId = InodeId(7);

    fn with_waiting_commit() -> SharedFiles {
        let mut files = SharedFiles::default();
        files.arrived(Some(FILE));
        assert!(files.is_due());
        files.submitted([FILE], false);
        files.arrived(Some(FILE));
        assert!(!files.is_due());
        files
    }

    #[test]
    fn any_other_proposal_is_due_at_once() {
        for (file, is_due) in [(Some(FILE), false), (Some(InodeId(8)), true), (None, true)] {
            let mut files = with_waiting_commit();
            files.arrived(file);
            assert_eq!(files.is_due(), is_due, "{file:?}");
        }
    }

    #[test]
    fn a_commit_is_due_when_any_entry_finishes_and_stays_due_if_it_does_not_fit() {
        let mut files = with_waiting_commit();
        files.finished([], true);
        assert!(files.is_due());
        files.submitted([FILE], true);
        assert!(files.is_due());
    }
}
