//! Records the outcome of each WRITE until the kernel has its reply. The kernel sends the request again after a crash,
//! and the successor then knows whether to perform it or to report its success.
//!
//! The records have their own part of the journal's file. A record has four words: the kernel's number of the request,
//! the state, and two values of that state. The state is written last.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use cairn_proto::ids::{InodeId, SessionEpoch, SessionId, SlotId};
use cairn_proto::protocol::metadata::Stamp;
use parking_lot::Mutex;

use super::buffered::write_head;
use super::change_store::ChangeStore;
use super::mapped_words::MappedWords;
use super::saved::SessionKey;

/// The number of records, far more than the writes in progress that a client's memory could hold. Only those in
/// use take memory.
const RECORDS: usize = 1 << 20;
const WORDS: usize = 4;
/// The size of the part in words. The header takes the place of the first record.
pub(super) const OUTCOME_WORDS: usize = RECORDS * WORDS;
/// The word with the number of records that have ever been used.
const USED: usize = 0;

const FREE: u64 = 0;
const NOT_DONE: u64 = 1;
const DONE: u64 = 2;
const UNKNOWN: u64 = 3;
const BUFFERING: u64 = 4;
const SENT: u64 = 5;

/// What has become of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    NotDone,
    /// The write is buffered or stored.
    Done,
    Unknown,
    /// The write is done if the journal has a write to this file whose record is newer than this sequence number.
    Buffering(InodeId, u64),
    /// The write is done if the mutation with this stamp has committed it.
    Sent(Stamp),
}

/// A write whose outcome only the cluster knows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentWrite {
    pub(super) record: usize,
    pub(crate) stamp: Stamp,
}

/// The records of a journal.
#[derive(Debug)]
pub(super) struct WriteOutcomes {
    words: MappedWords,
    index: Mutex<Index>,
}

#[derive(Debug, Default)]
struct Index {
    free: Vec<usize>,
    /// The records that earlier clients have left, by the number of their request.
    inherited: HashMap<u64, usize>,
}

impl WriteOutcomes {
    pub(super) fn new(words: MappedWords) -> Self {
        Self { words, index: Mutex::default() }
    }

    fn record(&self, record: usize) -> &[AtomicU64] {
        &self.words[record * WORDS..][..WORDS]
    }

    pub(super) fn get(&self, record: usize) -> Option<Outcome> {
        let [_, state, first, second] = std::array::from_fn(|at| self.record(record)[at].load(Acquire));
        Some(match state & 0xff {
            FREE => return None,
            NOT_DONE => Outcome::NotDone,
            DONE => Outcome::Done,
            BUFFERING => Outcome::Buffering(InodeId(first), second),
            SENT => {
                let (epoch, slot) = (SessionEpoch((state >> 32) as u32), SlotId((state >> 8) as u16));
                Outcome::Sent(Stamp { session: SessionId(first), epoch, slot, sequence: second })
            }
            _ => Outcome::Unknown,
        })
    }

    /// A state with values must follow one without.
    pub(super) fn set(&self, record: usize, outcome: Outcome) {
        let (state, values) = match outcome {
            Outcome::NotDone => (NOT_DONE, None),
            Outcome::Done => (DONE, None),
            Outcome::Unknown => (UNKNOWN, None),
            Outcome::Buffering(inode, after) => (BUFFERING, Some([inode.0, after])),
            Outcome::Sent(Stamp { session, epoch, slot, sequence }) => {
                ((u64::from(epoch.0) << 32) | (u64::from(slot.0) << 8) | SENT, Some([session.0, sequence]))
            }
        };
        let words = self.record(record);
        words[2..].iter().zip(values.into_iter().flatten()).for_each(|(word, value)| word.store(value, Release));
        words[1].store(state, Release);
    }

    fn all(&self) -> impl Iterator<Item = (usize, Option<Outcome>)> {
        (1..=self.words[USED].load(Acquire).min(RECORDS as u64 - 1) as usize).map(|record| (record, self.get(record)))
    }

    /// Returns the writes that were sent in this epoch of the session and have no response.
    pub(super) fn sent(&self, session: SessionKey) -> Vec<SentWrite> {
        let sent = self.all().filter_map(|(record, outcome)| match outcome? {
            Outcome::Sent(stamp) => Some(SentWrite { record, stamp }),
            _ => None,
        });
        sent.filter(|sent| (sent.stamp.session, sent.stamp.epoch) == (session.id, session.epoch)).collect()
    }

    /// Decides the writes that a client was buffering when it died. Their records in `changes` must still exist.
    pub(super) fn settle_buffered(&self, changes: &ChangeStore) {
        for (record, outcome) in self.all() {
            let Some(Outcome::Buffering(inode, after)) = outcome else { continue };
            let settled = match changes.records_after(after) {
                Some(newer) if newer.iter().any(|(head, _)| *head == write_head(inode, head[2])) => Outcome::Done,
                Some(_) => Outcome::NotDone,
                None => Outcome::Unknown,
            };
            self.set(record, settled);
        }
    }

    /// Builds the index. No other process may change the records any more.
    pub(super) fn take_over(&self) {
        let mut index = Index::default();
        for (record, outcome) in self.all() {
            match outcome {
                None => index.free.push(record),
                Some(_) => drop(index.inherited.insert(self.record(record)[0].load(Acquire), record)),
            }
        }
        *self.index.lock() = index;
    }

    pub(super) fn free(&self, record: usize) {
        self.record(record)[1].store(FREE, Release);
        self.index.lock().free.push(record);
    }

    /// Returns the record of a request, or `None` if a dead client may or may not have performed it.
    pub(super) fn begin(&self, request: u64, is_resent: bool) -> Option<usize> {
        let mut index = self.index.lock();
        if is_resent && let Some(record) = index.inherited.remove(&request) {
            return matches!(self.get(record), Some(Outcome::NotDone | Outcome::Done)).then_some(record);
        }
        let unused = || Some(self.words[USED].fetch_add(1, Release) as usize + 1).filter(|record| *record < RECORDS);
        let record = index.free.pop().or_else(unused)?;
        self.record(record)[0].store(request, Release);
        self.set(record, Outcome::NotDone);
        Some(record)
    }
}
