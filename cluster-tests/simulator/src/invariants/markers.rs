//! No committed state, and therefore no snapshot or backup, has a marker without its data. A marker is a name that a
//! job creates after it has closed some files. A marker that was acknowledged is stored by the next fsync of a
//! directory.

use cairn_cluster_tests::checker::Life;
use cairn_meta::namespace;
use cairn_meta::storage::{ReadView, StorageError};
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Query, QueryResult};
use parking_lot::Mutex;

use super::rewritten_files::{RewrittenFiles, stored_state};

/// A file with its size, which also determines its contents.
pub(crate) type Output = (InodeId, u64);

/// A name that a job is about to create. Times are moments of the history.
pub(crate) struct Marker {
    pub(crate) life: Life,
    pub(crate) begun: u64,
    pub(crate) directory: InodeId,
    pub(crate) name: String,
    /// The new files that precede it. Nobody changes them later.
    pub(crate) files: Vec<Output>,
    /// The version of a rewritten file that precedes it.
    pub(crate) version: Option<Output>,
}

/// The markers of a run.
#[derive(Default)]
pub(crate) struct Markers(Mutex<State>);

#[derive(Default)]
struct State {
    /// The markers that are not stored, each with the moment at which its call succeeded.
    unstored: Vec<(Marker, Option<u64>)>,
    /// The files of stored markers that no program has read yet.
    unread: Vec<Output>,
}

impl Markers {
    pub(crate) fn expect(&self, marker: Marker) {
        self.0.lock().unstored.push((marker, None));
    }

    pub(crate) fn acknowledged(&self, name: &str, moment: u64) {
        if let Some((_, acknowledged)) = self.0.lock().unstored.iter_mut().find(|(marker, _)| marker.name == name) {
            *acknowledged = Some(moment);
        }
    }

    /// Returns the place of the newest marker that is not stored.
    pub(crate) fn newest_unstored(&self) -> Option<(InodeId, String)> {
        self.0.lock().unstored.last().map(|(marker, _)| (marker.directory, marker.name.clone()))
    }

    /// Returns a file whose contents a program must check.
    pub(crate) fn take_unread(&self) -> Option<Output> {
        self.0.lock().unread.pop()
    }

    /// Checks the state after a command. Returns an item for each marker that the command has stored, which is a
    /// violation if the marker lacks data.
    pub(crate) fn applied(
        &self,
        view: &dyn ReadView,
        rewritten: &RewrittenFiles,
    ) -> Result<Vec<Option<String>>, StorageError> {
        let (mut state, mut found) = (self.0.lock(), Vec::new());
        for (marker, acknowledged) in std::mem::take(&mut state.unstored) {
            let name = Name::new(marker.name.clone().into_bytes()).expect("a valid name");
            let answer = namespace::answer(view, &Query::Lookup { parent: marker.directory, name })?;
            if !matches!(answer, Ok(QueryResult::Attributes(_))) {
                state.unstored.push((marker, acknowledged));
                continue;
            }
            let mut lacking = marker.version.filter(|(inode, size)| !rewritten.was_stored(*inode, *size));
            for &(inode, size) in &marker.files {
                if stored_state(view, inode)?.is_none_or(|(stored, _)| stored != size) {
                    lacking = Some((inode, size));
                }
            }
            found.push(lacking.map(|(inode, size)| {
                format!("markers: {} is stored without the {size} bytes of inode {inode}", marker.name)
            }));
            state.unread.extend(marker.files);
        }
        Ok(found)
    }

    /// Checks a successful fsync that a life began at this moment. `may_be_lost` says whether the life may have lost
    /// names since a moment.
    pub(crate) fn synced(&self, life: Life, begun: u64, may_be_lost: impl Fn(u64) -> bool) -> Option<String> {
        let state = self.0.lock();
        let mut due = state.unstored.iter().filter(|(it, at)| it.life == life && at.is_some_and(|at| at < begun));
        let (missing, _) = due.find(|(marker, _)| !may_be_lost(marker.begun))?;
        Some(format!("markers: client {} has lost {} without a conflict or a report", life.client, missing.name))
    }
}
