//! What a successor inherits from a `Filesystem` that could not hand its session over.

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use tokio::time::Instant;

use super::barrier::Barrier;
use super::buffered::Buffered;
use super::entry::Entry;
use super::error::HandoverError;
use super::journal::{Journal, JournalLink, unusable};
use super::log_progress::LogProgress;
use super::saved::{Changes, OpenTables, SavedDirectory, SavedSnapshots, SavedTag, SessionKey};
use super::sent_mutation::SentMutation;
use super::write_outcomes::SentWrite;

/// The number of users that a tag has after a crash. The kernel's references are unknown then, so the tag must keep its
/// meaning for as long as the mount exists.
const USERS_AFTER_CRASH: u64 = 1 << 48;

/// What remains of a `Filesystem` that has died or has lost its session.
#[derive(Clone, Debug, Default)]
pub struct Remains {
    pub(crate) session: SessionKey,
    pub(crate) tables: OpenTables,
    pub(crate) changes: Vec<(InodeId, Changes)>,
    /// The files on which applications held or were requesting locks.
    pub(crate) locked: Vec<InodeId>,
    pub(crate) snapshots: SavedSnapshots,
    pub(crate) buffered: Buffered,
    pub(crate) progress: Arc<LogProgress>,
    /// The losses that no fsync has reported yet.
    pub(crate) losses: Vec<InodeId>,
    pub(crate) barriers: Vec<Barrier>,
    /// The unbuffered writes whose responses the client has not seen.
    pub(crate) sent_writes: Vec<SentWrite>,
    /// The latest mutations of calls, which may still wait in this process for an outcome.
    pub(crate) sent_mutations: Vec<SentMutation>,
    /// The time until which the kernel may use what it has cached under the session's leases.
    pub(crate) cached_until: Option<Instant>,
}

impl Remains {
    fn add(&mut self, entry: Entry) {
        let Self { tables, changes, locked, losses, barriers, snapshots, .. } = self;
        match entry {
            Entry::Handle(handle) => tables.handles.push(handle),
            Entry::Directory(number, inode) => {
                tables.directories.push(SavedDirectory { number, inode, up_to: 0, parent: None });
            }
            Entry::Changes(inode, of_file) => changes.push((inode, of_file)),
            Entry::Locked(inode) => locked.push(inode),
            Entry::Lost(inode) => losses.push(inode),
            Entry::Barrier(barrier) => barriers.push(barrier),
            Entry::Tag(value, snapshot, top) => {
                snapshots.tags.push(SavedTag { value, snapshot, top, users: USERS_AFTER_CRASH });
            }
            Entry::SnapshotFile(file) => snapshots.files.push(file),
            Entry::SnapshotDirectory(number, inode) => snapshots.directories.push((number, inode)),
        }
    }
}

impl Journal {
    /// Reads what a client has left. That client must not be running any more.
    pub fn remains(self: &Arc<Self>) -> Result<Remains, HandoverError> {
        let entries = self.entries()?;
        let mut remains = Remains { session: self.session()?, ..Remains::default() };
        entries.into_iter().for_each(|entry| remains.add(entry));
        [remains.tables.next_handle, remains.tables.next_directory, remains.snapshots.opened] = self.handle_counters();
        remains.sent_writes = self.writes().sent(remains.session);
        remains.buffered = self.buffered()?;
        remains.progress = Arc::new(LogProgress::at(self.position(), JournalLink::to(self)));
        remains.snapshots.tags.sort_unstable_by_key(|tag| tag.value);
        remains.tables.check().and_then(|()| remains.snapshots.check()).map_err(unusable)?;
        Ok(remains)
    }
}
