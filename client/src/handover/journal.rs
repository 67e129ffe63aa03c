//! The journal of a mount: a table in shared memory with everything that a successor needs after a crash. The client
//! changes the table before it replies to the kernel. The client can die between any two stores, so an entry becomes
//! valid with the store of its kind, which comes last. Only one process changes a journal at a time. The buffered
//! changes follow the table in the same file ([`super::change_store`]).

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use cairn_proto::ids::{ClusterId, InodeId, SessionEpoch, SessionId};
use parking_lot::{Mutex, RwLock};

use super::buffered::{Buffered, Change, refused_head, returned_head, write_head};
use super::change_store::{ChangeStore, Kept, STORE_WORDS};
use super::entry::{Entry, FREE, Key, WORDS};
use super::error::HandoverError;
use super::log_position::{Position, SentBatch};
use super::mapped_words::MappedWords;
use super::saved::{SavedSnapshots, SessionKey};
use super::write_outcomes::{OUTCOME_WORDS, Outcome, SentWrite, WriteOutcomes};

/// The number of entries that a journal can hold. Only the entries in use take memory.
const CAPACITY: usize = 1 << 22;
const MAGIC: u64 = u64::from_le_bytes(*b"cairnjnl");
/// The version of the format. After a crash, a program of another protocol may have to save the buffered changes.
const VERSION: u64 = 2;
/// The offset of the buffered changes in the file, which lies beyond the largest table.
const CHANGES_OFFSET: u64 = 256 << 20;
/// The offset of the outcomes of writes, which lie between the largest table and the buffered changes.
const OUTCOMES_OFFSET: u64 = CHANGES_OFFSET - (OUTCOME_WORDS * size_of::<u64>()) as u64;
/// The number of low bits of the word `SentStamp` that hold the sequence number. The others hold the slot.
const SEQUENCE_BITS: u32 = 48;
const WHAT: &str = "journal of open files";

/// The words of the header, in their order.
#[derive(Clone, Copy)]
enum Word {
    Magic,
    Version,
    ClusterHigh,
    ClusterLow,
    Root,
    /// The session, or 0 before the first session.
    Session,
    Epoch,
    NextHandle,
    NextDirectory,
    OpenedInSnapshots,
    /// The number of places that have ever held an entry.
    Used,
    /// Set if an entry or a change did not fit.
    Overflowed,
    /// The number of places in the table.
    Capacity,
    /// The number of the last logged operation that the cluster has stored.
    Stored,
    /// The number of the last operation in the batch that is in flight, or 0.
    SentUpTo,
    SentStamp,
}

const HEADER_WORDS: usize = 16;

/// A mount's journal.
#[derive(Debug)]
pub struct Journal {
    words: MappedWords,
    capacity: usize,
    index: Mutex<Index>,
    changes: ChangeStore,
    writes: WriteOutcomes,
}

/// The places of the entries. Each process builds the index from the table.
#[derive(Debug, Default)]
struct Index {
    places: HashMap<Key, usize>,
    free: Vec<usize>,
}

pub(super) fn unusable(reason: &str) -> HandoverError {
    HandoverError::Unusable { what: WHAT, reason: reason.to_owned() }
}

impl Journal {
    /// Opens the journal in a file in memory, or creates the journal if the file is empty.
    pub fn new(file: File) -> Result<Arc<Self>, HandoverError> {
        Self::with_capacity(&file, CAPACITY)
    }

    fn with_capacity(file: &File, capacity: usize) -> Result<Arc<Self>, HandoverError> {
        let length = file.metadata()?.len();
        let is_new = length == 0;
        file.set_len(length.max(CHANGES_OFFSET + (STORE_WORDS * size_of::<u64>()) as u64))?;
        let header = MappedWords::of(file, 0, HEADER_WORDS)?;
        let word = |word: Word| &header[word as usize];
        if is_new {
            word(Word::Capacity).store(capacity as u64, Release);
            word(Word::Version).store(VERSION, Release);
            word(Word::Magic).store(MAGIC, Release);
        }
        match (word(Word::Magic).load(Acquire), word(Word::Version).load(Acquire)) {
            (MAGIC, VERSION) => {}
            (MAGIC, found) => return Err(HandoverError::UnknownVersion { what: WHAT, found, known: VERSION }),
            _ => return Err(unusable("its header is missing")),
        }
        let capacity = word(Word::Capacity).load(Acquire).min(CAPACITY as u64) as usize;
        let words = MappedWords::of(file, 0, HEADER_WORDS + capacity * WORDS)?;
        let changes = ChangeStore::new(MappedWords::of(file, CHANGES_OFFSET, STORE_WORDS)?);
        let writes = WriteOutcomes::new(MappedWords::of(file, OUTCOMES_OFFSET, OUTCOME_WORDS)?);
        Ok(Arc::new(Self { words, capacity, index: Mutex::default(), changes, writes }))
    }

    fn get(&self, word: Word) -> u64 {
        self.words[word as usize].load(Acquire)
    }

    fn set(&self, word: Word, value: u64) {
        self.words[word as usize].store(value, Release);
    }

    fn raise(&self, word: Word, value: u64) {
        self.set(word, self.get(word).max(value));
    }

    fn used(&self) -> usize {
        self.get(Word::Used).min(self.capacity as u64) as usize
    }

    fn place(&self, place: usize) -> &[AtomicU64] {
        &self.words[HEADER_WORDS + place * WORDS..][..WORDS]
    }

    fn read(&self, place: usize) -> [u64; WORDS] {
        std::array::from_fn(|word| self.place(place)[word].load(Acquire))
    }

    /// Records the cluster that the mount belongs to.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        self.set(Word::ClusterHigh, (cluster.0 >> 64) as u64);
        self.set(Word::ClusterLow, cluster.0 as u64);
    }

    /// Fails unless the mount belongs to this cluster. Inode and session numbers mean nothing in another cluster.
    pub(crate) fn check_cluster(&self, configured: ClusterId) -> Result<(), HandoverError> {
        self.session()?;
        let mounted =
            ClusterId((u128::from(self.get(Word::ClusterHigh)) << 64) | u128::from(self.get(Word::ClusterLow)));
        if mounted == configured { Ok(()) } else { Err(HandoverError::OtherCluster { mounted, configured }) }
    }

    /// Returns the newest session of the mount.
    pub(crate) fn session(&self) -> Result<SessionKey, HandoverError> {
        let id = SessionId(self.get(Word::Session));
        if id.0 == 0 {
            return Err(unusable("the client had not started to serve the mount"));
        }
        Ok(SessionKey { id, epoch: SessionEpoch(self.get(Word::Epoch) as u32), root: InodeId(self.get(Word::Root)) })
    }

    /// Returns all entries of the table. The client that kept them must not be running any more.
    pub(super) fn entries(&self) -> Result<Vec<Entry>, HandoverError> {
        if self.get(Word::Overflowed) != 0 {
            return Err(unusable("the client had more open files or changes than the journal can hold"));
        }
        let used = (0..self.used()).map(|place| self.read(place)).filter(|words| words[0] != FREE);
        used.map(|words| Entry::decode(words).ok_or_else(|| unusable("it has an unknown entry"))).collect()
    }

    /// Returns the counters for the handles of files, of directories, and in snapshots.
    pub(super) fn handle_counters(&self) -> [u64; 3] {
        [Word::NextHandle, Word::NextDirectory, Word::OpenedInSnapshots].map(|word| self.get(word))
    }

    /// Returns the buffered changes.
    pub(crate) fn buffered(&self) -> Result<Buffered, HandoverError> {
        self.changes.records().and_then(Buffered::decode).ok_or_else(|| unusable("it has an unreadable change"))
    }

    /// Returns the entries that this release can read.
    pub(crate) fn known_entries(&self) -> impl Iterator<Item = Entry> {
        (0..self.used()).filter_map(|place| Entry::decode(self.read(place)))
    }

    pub(super) fn writes(&self) -> &WriteOutcomes {
        &self.writes
    }

    pub(super) fn last_change(&self) -> u64 {
        self.changes.last()
    }

    /// Decides the outcomes of the writes that a client was buffering when it died. Must precede the recovery.
    pub fn settle_writes(&self) {
        self.writes.settle_buffered(&self.changes);
    }

    /// Prepares for [`WatchedWrite`](super::WatchedWrite)s. No other process may serve the mount any more.
    pub fn watch_writes(&self) {
        self.writes.take_over();
    }

    pub(super) fn position(&self) -> Position {
        let (up_to, stamp) = (self.get(Word::SentUpTo), self.get(Word::SentStamp));
        let (slot, sequence) = ((stamp >> SEQUENCE_BITS) as u16, stamp & ((1 << SEQUENCE_BITS) - 1));
        Position { stored: self.get(Word::Stored), sent: (up_to > 0).then_some(SentBatch { up_to, slot, sequence }) }
    }

    /// Writes the words in such an order that no batch is ever paired with the stamp of another.
    fn set_position(&self, Position { stored, sent }: Position) {
        self.set(Word::Stored, stored);
        self.set(Word::SentUpTo, 0);
        if let Some(SentBatch { up_to, slot, sequence }) = sent {
            self.set(Word::SentStamp, (u64::from(slot) << SEQUENCE_BITS) | sequence);
            self.set(Word::SentUpTo, up_to);
        }
    }

    /// Rebuilds the index, because another process may have changed the table.
    fn build_index(&self) {
        let mut index = self.index.lock();
        *index = Index::default();
        for place in (0..self.used()).rev() {
            match self.read(place) {
                [FREE, ..] => index.free.push(place),
                [kind, id, ..] => drop(index.places.insert(Key(kind, id), place)),
            }
        }
    }

    /// Changes an entry. If the entry does not exist and `may_add` is set, adds it.
    fn put(&self, entry: Entry, may_add: bool) {
        let (key, values) = entry.encode();
        let mut index = self.index.lock();
        let place = match index.places.get(&key) {
            Some(place) => *place,
            None if may_add => {
                let Some(place) = self.free_place(&mut index) else { return };
                index.places.insert(key, place);
                place
            }
            None => return,
        };
        // A number is never assigned twice, because the kernel may still use a handle that a successor has dropped.
        match entry {
            Entry::Handle(_) => self.raise(Word::NextHandle, key.1 + 1),
            Entry::Directory(..) => self.raise(Word::NextDirectory, key.1 + 1),
            Entry::SnapshotFile(_) | Entry::SnapshotDirectory(..) => {
                self.raise(Word::OpenedInSnapshots, SavedSnapshots::opened_until(key.1));
            }
            Entry::Changes(..) | Entry::Locked(_) | Entry::Tag(..) | Entry::Lost(_) | Entry::Barrier(_) => {}
        }
        let words = self.place(place);
        words[1].store(key.1, Release);
        words[2..].iter().zip(values).for_each(|(word, value)| word.store(value, Release));
        words[0].store(key.0, Release);
    }

    /// Returns a place for a new entry.
    fn free_place(&self, index: &mut Index) -> Option<usize> {
        if let Some(place) = index.free.pop() {
            return Some(place);
        }
        let used = self.used();
        if used < self.capacity {
            self.set(Word::Used, used as u64 + 1);
            return Some(used);
        }
        self.overflow();
        None
    }

    fn overflow(&self) {
        if self.get(Word::Overflowed) == 0 {
            self.set(Word::Overflowed, 1);
            tracing::error!(
                capacity = self.capacity,
                "the journal of open files is full; this mount will not survive a crash of its client"
            );
        }
    }

    fn remove(&self, key: Key) {
        let mut index = self.index.lock();
        if let Some(place) = index.places.remove(&key) {
            self.place(place)[0].store(FREE, Release);
            index.free.push(place);
        }
    }

    /// Replaces the entries of the snapshots or all other entries. Obsolete entries are removed last and in the order
    /// of their kinds, so that a handle never outlasts the entry that says that its locks or its data were lost.
    fn replace(&self, of_snapshots: bool, entries: Vec<Entry>) {
        let kept: HashSet<Key> = entries.iter().map(|entry| entry.encode().0).collect();
        entries.into_iter().for_each(|entry| self.put(entry, true));
        let is_obsolete = |key: &Key| key.is_of_snapshots() == of_snapshots && !kept.contains(key);
        let mut obsolete: Vec<Key> = self.index.lock().places.keys().copied().filter(is_obsolete).collect();
        obsolete.sort_unstable();
        obsolete.into_iter().for_each(|key| self.remove(key));
    }
}

/// The journal cannot hold any more file data.
#[derive(Debug)]
pub(crate) struct NoRoom;

/// The connection of a `Filesystem` or a snapshot tree to the journal. Without a journal, all changes are ignored.
#[derive(Clone, Debug, Default)]
pub(crate) struct JournalLink(Arc<RwLock<Option<Arc<Journal>>>>);

impl JournalLink {
    /// Connects to a journal without changing it.
    pub(super) fn to(journal: &Arc<Journal>) -> Self {
        Self(Arc::new(RwLock::new(Some(journal.clone()))))
    }

    /// Starts to keep the journal of a session that has no buffered changes. `entries` must return the losses first,
    /// and the handles before the changes of their files. `keep_records` adds the records of all locks and lost names.
    /// Applications must not be opening, writing or locking files during this call.
    pub(crate) fn attach_session(
        &self,
        journal: &Arc<Journal>,
        key: SessionKey,
        entries: impl FnOnce() -> Vec<Entry>,
        keep_records: impl FnOnce(),
    ) {
        journal.changes.start_over(|| {
            self.attach(journal, false, entries);
            keep_records();
        });
        journal.set_position(Position::default());
        journal.set(Word::Root, key.root.0);
        journal.set(Word::Epoch, key.epoch.0.into());
        journal.set(Word::Session, key.id.0);
    }

    /// Starts to keep the journal of the snapshots. Applications must not be using snapshots during this call.
    pub(crate) fn attach_snapshots(&self, journal: &Arc<Journal>, entries: impl FnOnce() -> Vec<Entry>) {
        self.attach(journal, true, entries);
    }

    fn attach(&self, journal: &Arc<Journal>, of_snapshots: bool, entries: impl FnOnce() -> Vec<Entry>) {
        journal.build_index();
        *self.0.write() = Some(journal.clone());
        journal.replace(of_snapshots, entries());
    }

    /// Stops changing the journal, and returns it.
    pub(crate) fn detach(&self) -> Option<Arc<Journal>> {
        self.0.write().take()
    }

    fn change(&self, change: impl FnOnce(&Journal)) {
        if let Some(journal) = &*self.0.read() {
            change(journal);
        }
    }

    /// Adds or changes an entry.
    pub(crate) fn put(&self, entry: Entry) {
        self.change(|journal| journal.put(entry, true));
    }

    /// Changes an entry unless it has been removed.
    pub(crate) fn update(&self, entry: Entry) {
        self.change(|journal| journal.put(entry, false));
    }

    /// Adds the record of a write. The record is `None` without a journal.
    pub(crate) fn keep_write(&self, inode: InodeId, offset: u64, data: &[u8]) -> Result<Option<Kept>, NoRoom> {
        let Some(journal) = &*self.0.read() else { return Ok(None) };
        journal.changes.add(write_head(inode, offset), data, true).map(Some).ok_or(NoRoom)
    }

    /// Adds the record of lost data that is not saved yet, if the journal has room for it.
    pub(crate) fn keep_refused(&self, inode: InodeId, offset: u64, data: &[u8]) -> Option<Kept> {
        self.0.read().as_ref()?.changes.add(refused_head(inode, offset), data, true)
    }

    /// Works like [`Self::keep_refused`] for the pages of a late writeback. Without room, only their loss is recorded.
    pub(crate) fn keep_returned(&self, inode: InodeId, offset: u64, pages: &[u8]) -> Option<Kept> {
        let (journal, head) = (self.0.read().clone()?, returned_head(inode, offset));
        journal.changes.add(head, pages, true).or_else(|| journal.changes.add(head, &[], false))
    }

    /// Records what the cluster has done with a predecessor's write.
    pub(crate) fn settle_write(&self, write: SentWrite, outcome: Outcome) {
        self.change(|journal| journal.writes.set(write.record, outcome));
    }

    /// Adds the record of another change. `change` is called only if there is a journal.
    pub(crate) fn keep(&self, change: impl FnOnce() -> Change) -> Option<Kept> {
        let journal = self.0.read();
        let journal = journal.as_ref()?;
        let kept = change().encode().and_then(|(head, bytes)| journal.changes.add(head, &bytes, false));
        if kept.is_none() {
            journal.overflow();
        }
        kept
    }

    /// Removes the record of a change.
    pub(crate) fn forget(&self, kept: Kept) {
        self.change(|journal| journal.changes.remove(kept));
    }

    /// Returns the memory of removed records to the system, if no record has been added since the previous call.
    pub(crate) fn trim(&self) {
        self.change(|journal| journal.changes.trim());
    }

    pub(super) fn set_position(&self, position: Position) {
        self.change(|journal| journal.set_position(position));
    }

    pub(super) fn set_epoch(&self, epoch: SessionEpoch) {
        self.change(|journal| journal.set(Word::Epoch, epoch.0.into()));
    }

    /// Removes an entry if it exists.
    pub(crate) fn remove(&self, key: Key) {
        self.change(|journal| journal.remove(key));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use cairn_proto::ids::{DataVersion, SnapshotId};
    use cairn_proto::name::Name;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use rustix::fs::{MemfdFlags, memfd_create};

    use super::super::Remains;
    use super::super::buffered::{BufferedAttributes, BufferedFile};
    use super::super::saved::{Changes, KernelPages, SavedHandle, SavedSnapshotFile};
    use super::*;

    const KEY: SessionKey = SessionKey { id: SessionId(3), epoch: SessionEpoch(1), root: InodeId(9) };
    const FILE: InodeId = InodeId(7);

    /// Returns a journal with room for `capacity` entries.
    fn kept(capacity: usize) -> (File, JournalLink) {
        let file = File::from(memfd_create("journal", MemfdFlags::CLOEXEC).unwrap());
        let link = JournalLink::default();
        link.attach_session(&Journal::with_capacity(&file, capacity).unwrap(), KEY, Vec::new, || {});
        (file, link)
    }

    fn reopen(file: &File) -> Result<Arc<Journal>, HandoverError> {
        Journal::new(file.try_clone().unwrap())
    }

    fn one_of_each() -> [Entry; 7] {
        let (snapshot, inode, number) = (SnapshotId(40), FILE, SavedSnapshots::handle_number);
        let (write, append, no_atime, synchronous, pages) = (true, false, true, false, KernelPages::Bypass);
        [
            Entry::Handle(SavedHandle {
                number: 5,
                inode,
                write,
                append,
                no_atime,
                synchronous,
                pages,
                reported_failures: 1,
                user: None,
                is_lone: false,
            }),
            Entry::Directory(8, InodeId::ROOT),
            Entry::Changes(inode, Changes { is_unstored: true, failures: 2, pages: None, cleared: 0 }),
            Entry::Locked(inode),
            Entry::Tag(1, snapshot, InodeId::ROOT),
            Entry::SnapshotFile(SavedSnapshotFile {
                number: number(0),
                snapshot,
                inode,
                size: 4,
                version: DataVersion(6),
            }),
            Entry::SnapshotDirectory(number(1), InodeId(11)),
        ]
    }

    /// The entries of [`one_of_each`].
    const ENTRIES: [[u64; WORDS]; 7] = [
        [1, 5, 7, 5, 2, 1],
        [2, 8, 1, 0, 0, 0],
        [3, 7, 2, 1, 0, 0],
        [4, 7, 0, 0, 0, 0],
        [5, 1, 40, 1, 0, 0],
        [6, 1 << 63, 40, 7, 4, 6],
        [7, (1 << 63) + 1, 11, 0, 0, 0],
    ];

    /// Releases from 0.4.0 on write these words, and a later one must be able to save the changes in them.
    #[test]
    fn version_2_is_frozen() {
        let (file, link) = kept(8);
        one_of_each().into_iter().chain([Entry::Lost(FILE)]).for_each(|entry| link.put(entry));
        let position = Position { stored: 4, sent: Some(SentBatch { up_to: 6, slot: 2, sequence: 5 }) };
        link.set_position(position);
        let attributes = BufferedAttributes { owner: Some(9), ..BufferedAttributes::default() };
        link.keep_write(FILE, 100, b"data").unwrap();
        link.keep(|| Change::Attributes(FILE, attributes));
        let name = (FILE, Name::new(b"name".to_vec()).unwrap());
        link.keep(|| Change::LostName(name.clone()));
        let journal = reopen(&file).unwrap();
        journal.set_cluster(ClusterId((1 << 64) | 2));
        assert!(journal.check_cluster(ClusterId((1 << 64) | 2)).is_ok());
        assert!(matches!(journal.check_cluster(ClusterId(2)), Err(HandoverError::OtherCluster { .. })));
        assert_eq!(ENTRIES.map(Entry::decode), one_of_each().map(Some));
        let words: Vec<u64> = journal.words.iter().map(|word| word.load(Acquire)).collect();
        assert_eq!(words[..HEADER_WORDS], [MAGIC, 2, 1, 2, 9, 3, 1, 6, 9, 2, 8, 0, 8, 4, 6, (2 << 48) | 5]);
        assert_eq!(words[HEADER_WORDS..], [&ENTRIES.concat()[..], &[8, 7, 0, 0, 0, 0]].concat());
        let read = |offset: u64, count: usize| {
            let mut bytes = vec![0; count * 8];
            file.read_exact_at(&mut bytes, CHANGES_OFFSET + offset).unwrap();
            bytes.as_chunks().0.iter().map(|word| u64::from_ne_bytes(*word)).collect::<Vec<_>>()
        };
        assert_eq!(read(0, 4), [1, 3, 8, 3]);
        assert_eq!(read(1 << 16, 6), [1, 4, 1, 7, 100, u64::from_ne_bytes(*b"data\0\0\0\0")]);
        assert_eq!(read((1 << 16) + 2 * 64, 6), [3, 6, 5, 0, 0, u64::from_ne_bytes(*b"\x07\x04name\0\0")]);
        let Remains { buffered, losses, .. } = journal.remains().unwrap();
        assert_eq!(buffered.lost_names, [name]);
        let writes = vec![(100, b"data"[..].into())];
        assert_eq!(buffered.files[&FILE], BufferedFile { writes, attributes, writers: vec![Some(9)] });
        assert_eq!((losses, journal.position()), (vec![FILE], position));
        assert!(journal.known_entries().any(|entry| entry == Entry::Lost(FILE)));
    }

    #[test]
    fn places_are_reused_and_an_overflow_prevents_the_recovery() {
        let (file, link) = kept(2);
        link.put(Entry::Locked(FILE));
        for number in 1..10 {
            link.put(Entry::Directory(number, FILE));
            link.remove(Key::directory(number));
            link.update(Entry::Directory(number, FILE));
        }
        link.put(Entry::Directory(1, FILE));
        let remains = reopen(&file).unwrap().remains().unwrap();
        assert_eq!(
            (remains.locked, remains.tables.directories.len(), remains.tables.next_directory),
            (vec![FILE], 1, 10)
        );
        link.put(Entry::Directory(10, FILE));
        assert!(reopen(&file).unwrap().remains().unwrap_err().to_string().contains("more open files"));
    }

    #[test]
    fn a_new_session_replaces_only_its_own_entries_and_a_detached_one_changes_nothing() {
        let (file, old) = kept(16);
        one_of_each().into_iter().for_each(|entry| old.put(entry));
        old.detach();
        let (journal, key) = (reopen(&file).unwrap(), SessionKey { id: SessionId(4), ..KEY });
        JournalLink::default().attach_session(&journal, key, || vec![Entry::Directory(8, InodeId::ROOT)], || {});
        old.put(Entry::Locked(FILE));
        let Remains { session, tables, changes, locked, snapshots, .. } = journal.remains().unwrap();
        assert_eq!((session, tables.handles.len(), tables.next_handle, tables.directories.len()), (key, 0, 6, 1));
        assert!(changes.is_empty() && locked.is_empty());
        assert_eq!((snapshots.tags.len(), snapshots.files.len(), snapshots.directories.len()), (1, 1, 1));
    }

    #[test]
    fn other_files_and_other_versions_are_refused() {
        let (file, _link) = kept(1);
        file.write_all_at(&3_u64.to_ne_bytes(), 8).unwrap();
        assert!(matches!(reopen(&file), Err(HandoverError::UnknownVersion { found: 3, .. })));
        file.write_all_at(b"other", 0).unwrap();
        assert!(matches!(reopen(&file), Err(HandoverError::Unusable { .. })));
        file.set_len(5).unwrap();
        assert!(matches!(reopen(&file), Err(HandoverError::Unusable { .. })));
        file.set_len(0).unwrap();
        assert!(reopen(&file).unwrap().remains().unwrap_err().to_string().contains("had not started"));
    }

    #[test]
    fn damaged_words_never_make_the_reader_panic() {
        let (mut dice, mut accepted) = (StdRng::seed_from_u64(43), 0);
        for _ in 0..2000 {
            let (file, link) = kept(8);
            one_of_each().into_iter().for_each(|entry| link.put(entry));
            let journal = reopen(&file).unwrap();
            for _ in 0..dice.random_range(1..4) {
                let value = [dice.random_range(0..9), dice.random(), u64::MAX][dice.random_range(0..3)];
                journal.words[dice.random_range(0..journal.words.len())].store(value, Release);
            }
            accepted += u32::from(journal.remains().is_ok());
        }
        assert!((100..1900).contains(&accepted), "{accepted} damaged journals were accepted");
    }
}
