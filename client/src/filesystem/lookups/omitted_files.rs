//! Recalls the files of a listing in batches. A listing recalls nothing, so it omits the attributes of files on which
//! another client has the exclusive lease. An application that asks for several of them, such as `ls -l`, probably wants
//! the others too. The client then queries many at once, and their holder releases them together.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::{DirectoryEntry, NodeKind, Query};
use futures::future::join_all;

use super::Lookups;

/// The number of omitted files that an application must ask for before others are recalled in advance.
const ASKED_FOR: u32 = 6;
/// The number of files that are then recalled for each further one that it asks for.
const BATCH_FILES: usize = 128;
/// The most files that are remembered.
const MOST_FILES: usize = 4096;
/// The files are forgotten after this long without a listing or a query.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(1);

/// The files whose attributes recent listings have omitted.
#[derive(Debug, Default)]
pub(super) struct OmittedFiles {
    unasked: HashSet<InodeId>,
    /// The order of the listings. It may include files that have been asked for since.
    order: VecDeque<InodeId>,
    asked: u32,
    last_use: Duration,
}

impl OmittedFiles {
    fn touch(&mut self, now: Duration) {
        if now >= self.last_use + FORGOTTEN_AFTER {
            *self = Self::default();
        }
        self.last_use = now;
    }

    fn listed(&mut self, files: impl Iterator<Item = InodeId>, now: Duration) {
        self.touch(now);
        self.order.extend(files.filter(|file| self.unasked.insert(*file)));
        for oldest in self.order.drain(..self.order.len().saturating_sub(MOST_FILES)) {
            self.unasked.remove(&oldest);
        }
    }

    /// Records the query of an inode, and returns the files to recall in advance.
    fn asked_for(&mut self, inode: InodeId, now: Duration) -> Vec<InodeId> {
        if !self.unasked.remove(&inode) {
            return Vec::new();
        }
        self.touch(now);
        self.asked = ASKED_FOR.min(self.asked + 1);
        let count = if self.asked == ASKED_FOR { BATCH_FILES } else { 0 };
        std::iter::from_fn(|| self.order.pop_front()).filter(|file| self.unasked.remove(file)).take(count).collect()
    }
}

impl Lookups {
    /// Records the start of a listing, which has to earn its batches again.
    pub(in crate::filesystem) fn listing_begins(&self) {
        self.omitted.lock().asked = 0;
    }

    /// Records a page that was fetched with attributes.
    pub(in crate::filesystem) fn note_omitted(&self, entries: &[DirectoryEntry]) {
        let omitted = entries.iter().filter(|entry| entry.kind == NodeKind::File && entry.attributes.is_none());
        let mut files = omitted.map(|entry| entry.inode).peekable();
        if files.peek().is_some() {
            self.omitted.lock().listed(files, self.shared.leases.time().now);
        }
    }

    /// Records that the attributes of an inode had to be queried, and starts the batch that is due. The caller does not
    /// wait for it, because the holder of another file may be unreachable. Errors are left to each file's own query.
    pub(super) fn recall_omitted(&self, inode: InodeId) {
        let files = self.omitted.lock().asked_for(inode, self.shared.leases.time().now);
        if files.is_empty() {
            return;
        }
        let (router, request) = (self.router.clone(), RequestId::random());
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            join_all(files.into_iter().map(|inode| router.query(request, Query::Attributes { inode }))).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(5);

    fn listing(files: u64) -> OmittedFiles {
        let mut omitted = OmittedFiles::default();
        omitted.listed((0..files).map(InodeId), NOW);
        omitted
    }

    /// Asks for files in turn, and returns the size of each batch with the file that has started it.
    fn batches(omitted: &mut OmittedFiles, files: std::ops::Range<u64>, now: Duration) -> Vec<(u64, usize)> {
        files.map(|file| (file, omitted.asked_for(InodeId(file), now).len())).filter(|(_, size)| *size > 0).collect()
    }

    #[test]
    fn batches_begin_after_several_files_of_one_listing() {
        let mut omitted = listing(200);
        assert_eq!(batches(&mut omitted, 200..300, NOW), [], "these were not omitted");
        assert_eq!(batches(&mut omitted, 0..300, NOW), [(5, 128), (134, 65)]);
    }

    #[test]
    fn old_files_are_forgotten() {
        assert_eq!(batches(&mut listing(20), 0..20, NOW + FORGOTTEN_AFTER / 2), [(5, 14)]);
        assert_eq!(batches(&mut listing(20), 0..20, NOW + FORGOTTEN_AFTER), []);
        let mut omitted = listing(MOST_FILES as u64 + 1);
        assert_eq!(batches(&mut omitted, 0..7, NOW), [(6, 128)]);
    }
}
