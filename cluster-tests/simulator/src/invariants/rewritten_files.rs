//! In every committed state, a file that jobs rewrite with O_TRUNC is a whole version. The only excuse is a rewrite
//! that has failed, or has not closed the file within the flush interval after its truncation began.
//!
//! One job at a time rewrites a file. Its size identifies the version, because all versions have different odd sizes,
//! and all parts of them have even ones.

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_cluster_tests::checker::Life;
use cairn_meta::namespace;
use cairn_meta::storage::{ReadView, StorageError};
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::protocol::metadata::{Query, QueryResult};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

/// The size of the first version of each file.
pub(crate) const FIRST_SIZE: u64 = 1;
/// The number of versions of one file. The sizes of small versions stay below twice this number.
const MAX_VERSIONS: usize = 256;

/// The size of a file and the version of its data.
pub(crate) type StoredState = (u64, DataVersion);

/// The files of a run.
#[derive(Default)]
pub(crate) struct RewrittenFiles(Mutex<BTreeMap<InodeId, File>>);

struct File {
    creator: Life,
    /// Whether a job is rewriting the file, or was killed while it did.
    is_taken: bool,
    versions: Vec<Version>,
    newest_stored: usize,
    state: Option<StoredState>,
    /// The size of each state that was no version, with the rewrites that could have caused it.
    torn: Vec<(u64, Range<usize>)>,
}

struct Version {
    size: u64,
    is_prompt: bool,
    was_stored: bool,
}

/// Returns the committed state of a file, if it exists.
pub(crate) fn stored_state(view: &dyn ReadView, inode: InodeId) -> Result<Option<StoredState>, StorageError> {
    Ok(match namespace::answer(view, &Query::Attributes { inode })? {
        Ok(QueryResult::Attributes(found)) => Some((found.size, found.data_version)),
        _ => None,
    })
}

impl RewrittenFiles {
    /// Adds a file whose first version is stored.
    pub(crate) fn add(&self, inode: InodeId, creator: Life) {
        let versions = vec![Version { size: FIRST_SIZE, is_prompt: true, was_stored: true }];
        let file = File { creator, is_taken: false, versions, newest_stored: 0, state: None, torn: Vec::new() };
        self.0.lock().insert(inode, file);
    }

    /// Returns the files of one life, or of all.
    pub(crate) fn files(&self, creator: Option<Life>) -> Vec<InodeId> {
        let files = self.0.lock();
        files.iter().filter(|(_, file)| creator.is_none_or(|it| it == file.creator)).map(|(inode, _)| *inode).collect()
    }

    /// Begins a rewrite, unless one is in progress, and returns the size of the new version. A large one needs blocks.
    pub(crate) fn begin(&self, inode: InodeId, is_large: bool) -> Option<u64> {
        let mut files = self.0.lock();
        let file = files.get_mut(&inode).filter(|file| !file.is_taken && file.versions.len() < MAX_VERSIONS)?;
        let base = if is_large { tunables().inline_bytes.next_multiple_of(4 * MAX_VERSIONS) } else { 0 };
        let size = (base + 2 * file.versions.len()) as u64 + FIRST_SIZE;
        file.versions.push(Version { size, is_prompt: false, was_stored: false });
        file.is_taken = true;
        Some(size)
    }

    /// Ends a rewrite. It is prompt if it has succeeded within the flush interval.
    pub(crate) fn end(&self, inode: InodeId, is_prompt: bool) {
        if let Some(file) = self.0.lock().get_mut(&inode) {
            file.is_taken = false;
            file.versions.last_mut().into_iter().for_each(|version| version.is_prompt = is_prompt);
        }
    }

    /// Returns a value that differs after any change to a file, or `None` during a rewrite.
    pub(crate) fn at_rest(&self, inode: InodeId) -> Option<(usize, Option<StoredState>)> {
        self.0.lock().get(&inode).filter(|file| !file.is_taken).map(|file| (file.versions.len(), file.state))
    }

    /// Returns whether some committed state has had the version of this size.
    pub(crate) fn was_stored(&self, inode: InodeId, size: u64) -> bool {
        let files = self.0.lock();
        files.get(&inode).is_some_and(|file| file.versions.iter().any(|it| it.size == size && it.was_stored))
    }

    /// Records the state after a command.
    pub(crate) fn applied(&self, view: &dyn ReadView) -> Result<(), StorageError> {
        for (inode, file) in &mut *self.0.lock() {
            let Some(state) = stored_state(view, *inode)?.filter(|state| Some(*state) != file.state) else { continue };
            file.state = Some(state);
            match file.versions.iter().position(|version| version.size == state.0) {
                Some(number) => {
                    file.versions[number].was_stored = true;
                    file.newest_stored = file.newest_stored.max(number);
                }
                None => file.torn.push((state.0, file.newest_stored + 1..file.versions.len())),
            }
        }
        Ok(())
    }

    /// Returns an item for each state that was no version, which is a violation unless the state has an excuse.
    pub(crate) fn judge(&self) -> Vec<Option<String>> {
        let mut found = Vec::new();
        for (inode, file) in &*self.0.lock() {
            for (size, rewrites) in &file.torn {
                let are_prompt = file.versions[rewrites.clone()].iter().all(|version| version.is_prompt);
                found.push(are_prompt.then(|| {
                    format!("rewritten files: inode {inode} had {size} bytes during the prompt rewrites {rewrites:?}")
                }));
            }
        }
        found
    }
}
