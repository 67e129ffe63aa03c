//! Keeps the newest log entries in memory. Entries must be readable before they are written, and replication and the
//! state machine nearly always read entries that were just appended.

use std::collections::VecDeque;

use openraft::EntryPayload;

use crate::types::Entry;

/// The maximum total size of the entries that stay in memory after they are written.
const KEEP_BYTES: usize = 32 << 20;
/// The maximum number of entries that stay in memory after they are written. A limit on the size alone is not enough.
/// After decoding, a small entry uses several times as much memory as the commands in it.
const KEEP_ENTRIES: usize = 4096;
/// The approximate size of an entry without its commands.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// The entries `first..next`, which form the end of the log.
#[derive(Default)]
pub(super) struct Tail {
    first: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Entries below this index are written (but not necessarily synced) and may be evicted.
    written: u64,
}

impl Tail {
    /// Creates an empty tail for a log that ends before `next`.
    pub(super) fn new(next: u64) -> Self {
        Self { first: next, written: next, ..Self::default() }
    }

    /// Returns the first index in memory. All earlier entries are only in the database.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Returns the index after the last entry of the log.
    pub(super) fn next(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Returns the entries of `start..end` that are in memory.
    pub(super) fn range(&self, start: u64, end: u64) -> impl Iterator<Item = &Entry> {
        let from = start.clamp(self.first, self.next()) - self.first;
        let to = end.clamp(self.first + from, self.next()) - self.first;
        self.entries.range(from as usize..to as usize)
    }

    /// Appends an entry, which must have the index [`Self::next`].
    pub(super) fn push(&mut self, entry: Entry) {
        self.bytes += entry_bytes(&entry);
        self.entries.push_back(entry);
        self.evict();
    }

    /// Notes that the entries below `written` are now in the database.
    pub(super) fn set_written(&mut self, written: u64) {
        self.written = written;
        self.evict();
    }

    /// Removes the entries `next..`, so that the log ends before `next`.
    pub(super) fn truncate(&mut self, next: u64) {
        while self.next() > next
            && let Some(entry) = self.entries.pop_back()
        {
            self.bytes -= entry_bytes(&entry);
        }
        self.first = self.first.min(next);
    }

    /// Removes all entries below `first`.
    pub(super) fn purge(&mut self, first: u64) {
        while self.first < first {
            match self.entries.pop_front() {
                Some(entry) => {
                    self.bytes -= entry_bytes(&entry);
                    self.first += 1;
                }
                None => self.first = first,
            }
        }
    }

    fn evict(&mut self) {
        while (self.bytes > KEEP_BYTES || self.entries.len() > KEEP_ENTRIES)
            && self.first < self.written
            && let Some(entry) = self.entries.pop_front()
        {
            self.bytes -= entry_bytes(&entry);
            self.first += 1;
        }
    }
}

/// Returns the approximate size of an entry in memory, in the log and on the wire.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    let commands = match &entry.payload {
        EntryPayload::Normal(batch) => batch.encoded_bytes(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    ENTRY_OVERHEAD_BYTES + commands
}
