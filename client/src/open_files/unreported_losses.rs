//! Remembers which losses no fsync has reported yet. The record outlives the file's handles, the session and, through
//! the journal, the process. An application therefore gets an error before it can build on a lost change.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use parking_lot::{Mutex, RwLock};

use crate::cluster::ClientError;
use crate::handover::{Change, Entry, JournalLink, Kept, Key, LostName};

/// Stands for the whole mount, whose losses the next fsync of any directory reports. No inode has this number.
pub(crate) const WHOLE_MOUNT: InodeId = InodeId(0);

/// Returns whether a failure of a file has lost an acknowledged change. The other failures are refusals of the pages
/// of a mapping, which the client has never acknowledged.
pub(crate) fn is_loss(failure: &ClientError) -> bool {
    !matches!(failure, ClientError::Fs(FsError::QuotaExceeded) | ClientError::MappingProtected)
}

/// The inodes with unreported losses.
#[derive(Debug)]
pub(crate) struct UnreportedLosses {
    inodes: RwLock<BTreeSet<InodeId>>,
    /// The names whose files are still to be added to `inodes`, each with its record in the journal.
    names: Mutex<BTreeMap<LostName, Option<Kept>>>,
    journal: JournalLink,
}

impl UnreportedLosses {
    pub(super) fn new(journal: JournalLink) -> Self {
        Self { inodes: RwLock::default(), names: Mutex::default(), journal }
    }

    /// Records a new loss that concerns these inodes and the whole mount.
    pub(crate) fn record(&self, inodes: impl IntoIterator<Item = InodeId>) {
        self.restore(inodes.into_iter().chain([WHOLE_MOUNT]));
    }

    /// Adds what [`Self::all`] has returned in an earlier session or process.
    pub(crate) fn restore(&self, inodes: impl IntoIterator<Item = InodeId>) {
        let mut known = self.inodes.write();
        for inode in inodes {
            known.insert(inode);
            self.journal.put(Entry::Lost(inode));
        }
    }

    /// Records names that must be looked up. They reach the journal with [`Self::keep_names`].
    pub(crate) fn record_names(&self, names: impl Iterator<Item = LostName>) {
        self.names.lock().extend(names.map(|name| (name, None)));
    }

    /// Adds the names to a journal that starts over.
    pub(crate) fn keep_names(&self) {
        for (name, kept) in &mut *self.names.lock() {
            *kept = self.journal.keep(|| Change::LostName(name.clone()));
        }
    }

    /// Returns the names that have not been looked up yet.
    pub(crate) fn names(&self) -> Vec<LostName> {
        self.names.lock().keys().cloned().collect()
    }

    /// Replaces a name with the file that has it now, if there is one.
    pub(crate) fn resolve_name(&self, name: &LostName, file: Option<InodeId>) {
        self.restore(file);
        let kept = self.names.lock().remove(name).flatten();
        kept.into_iter().for_each(|kept| self.journal.forget(kept));
    }

    /// Returns whether an inode has an unreported loss.
    pub(crate) fn has(&self, inode: InodeId) -> bool {
        self.inodes.read().contains(&inode)
    }

    /// Returns whether any inode has an unreported loss.
    pub(crate) fn has_any(&self) -> bool {
        !self.inodes.read().is_empty()
    }

    /// Returns the inodes with unreported losses, which may include [`WHOLE_MOUNT`].
    pub(crate) fn all(&self) -> Vec<InodeId> {
        self.inodes.read().iter().copied().collect()
    }

    /// Removes the loss of an inode, and returns whether there was one. The journal keeps the loss until
    /// [`Self::note_reported`] is called, because the client can die before the error has reached the application.
    pub(crate) fn take(&self, inode: InodeId) -> bool {
        self.has(inode) && self.inodes.write().remove(&inode)
    }

    /// Removes a loss that was taken from the journal, unless the inode has had another loss since.
    pub(crate) fn note_reported(&self, inode: InodeId) {
        let known = self.inodes.read();
        if !known.contains(&inode) {
            self.journal.remove(Key::lost(inode));
        }
    }
}
