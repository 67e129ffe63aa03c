//! Reads the log: the newest entries from memory and older ones from the database. A result never contains a hole.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use cairn_proto::clock::Timestamp;
use futures::{Stream, TryStreamExt, stream};
use openraft::entry::RaftEntry;
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use rocksdb::{DB, ReadOptions};

use super::record::{self, COMMITTED, ENTRY_END, PURGED, VOTE, entry_key};
use super::shared::{Positions, Shared};
use super::tail::entry_bytes;
use crate::damage::of_database;
use crate::records::Recorded;
use crate::types::{Entry, TypeConfig, Vote};

/// A replication message carries at least one entry, and takes no further entries once it has this many bytes.
const REPLICATION_BYTES: usize = 4 << 20;

/// Reads the log of this server.
#[derive(Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

impl LogReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Reads entries, on another thread if the read may have to wait for the disk.
    async fn fetch(&self, start: u64, end: u64, limit_bytes: usize) -> io::Result<Vec<Entry>> {
        if start >= self.shared.tail.read().first() {
            return self.read(start, end, limit_bytes);
        }
        let reader = Self::new(self.shared.clone());
        cairn_runtime::blocking::run(move || reader.read(start, end, limit_bytes)).await.map_err(io::Error::other)?
    }

    fn read(&self, start: u64, end: u64, limit_bytes: usize) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut add = |entry: &Entry| {
            let full = bytes >= limit_bytes;
            if !full {
                bytes += entry_bytes(entry);
                entries.push(entry.clone());
            }
            !full
        };
        // Memory is read before the database. An entry is evicted from memory only after it has been written to the
        // database, so this order cannot miss an entry.
        let (first, recent): (u64, Vec<Entry>) = {
            let tail = self.shared.tail.read();
            (tail.first(), tail.range(start, end).cloned().collect())
        };
        let mut room = true;
        if start < first {
            scan(&self.shared.db, start, end.min(first), |entry| {
                room = add(&entry);
                Ok(room)
            })?;
        }
        if room {
            let _ = recent.iter().all(add);
        }
        check_contiguous(&entries)?;
        Ok(entries)
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        self.fetch(start, end, usize::MAX).await
    }

    /// Reads the entries in batches, because a member that catches up may have gigabytes of entries to apply.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let (start, end) = bounds(&range);
        let batches = stream::try_unfold((self.clone(), start), move |(reader, next)| async move {
            let entries = if next < end { reader.fetch(next, end, REPLICATION_BYTES).await? } else { Vec::new() };
            let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(None) };
            if next > start && first.index() != next {
                return Err(hole(next - 1, first.index()));
            }
            let next = last.index() + 1;
            Ok(Some((stream::iter(entries.into_iter().map(io::Result::Ok)), (reader, next))))
        });
        Box::pin(batches.try_flatten())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.fetch(start, end, REPLICATION_BYTES).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.positions.lock().vote)
    }
}

/// Returns the first index of a range and the index after its end.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

/// Visits the entries of `start..end` in the database until the visitor returns false.
fn scan(db: &DB, start: u64, end: u64, mut visit: impl FnMut(Entry) -> io::Result<bool>) -> io::Result<()> {
    if start >= end {
        return Ok(());
    }
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(entry_key(start));
    options.set_iterate_upper_bound(if end == u64::MAX { ENTRY_END.to_vec() } else { entry_key(end).to_vec() });
    let mut iterator = db.raw_iterator_opt(options);
    iterator.seek_to_first();
    while let Some((key, value)) = iterator.item() {
        let entry: Entry = record::decode(key, value)?;
        if entry.index() != record::entry_index(key)? {
            return Err(record::corrupt(key, "contains an entry with a different index"));
        }
        if !visit(entry)? {
            return Ok(());
        }
        iterator.next();
    }
    iterator.status().map_err(of_database)
}

fn check_contiguous(entries: &[Entry]) -> io::Result<()> {
    match entries.windows(2).find(|pair| pair[0].index() + 1 != pair[1].index()) {
        None => Ok(()),
        Some(pair) => Err(hole(pair[0].index(), pair[1].index())),
    }
}

fn hole(before: u64, after: u64) -> io::Error {
    let reason = format!("raft log: entry {after} follows entry {before}; the entries between them are missing");
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Returns the stored positions after a restart, and the time of the last command. Reads and verifies every entry.
pub(super) fn recover(db: &DB) -> io::Result<(Positions, Option<Timestamp>)> {
    fn meta<T: Recorded>(db: &DB, key: &[u8]) -> io::Result<Option<T>> {
        db.get(key).map_err(of_database)?.map(|value| record::decode(key, &value)).transpose()
    }
    let mut positions = Positions {
        vote: meta(db, VOTE)?,
        committed: meta::<Option<_>>(db, COMMITTED)?.flatten(),
        purged: meta(db, PURGED)?,
        last: None,
    };
    positions.last = positions.purged;
    let (mut previous, mut last_batch) = (positions.purged.map(|purged| purged.index), None);
    scan(db, 0, u64::MAX, |entry| {
        let expected = previous.map_or(0, |previous| previous + 1);
        if entry.index() != expected {
            return Err(hole(expected.saturating_sub(1), entry.index()));
        }
        previous = Some(entry.index());
        positions.last = Some(entry.log_id());
        if let EntryPayload::Normal(batch) = entry.payload {
            last_batch = Some(batch);
        }
        Ok(true)
    })?;
    Ok((positions, last_batch.and_then(|batch| Some(batch.commands().ok()?.last()?.time))))
}
