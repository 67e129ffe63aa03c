//! Lets the code that performs a WRITE record its [outcome](super::write_outcomes).

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

use super::journal::Journal;
use super::write_outcomes::Outcome;

/// A WRITE whose outcome the journal records.
#[derive(Clone, Debug)]
pub struct WatchedWrite(Arc<Watched>);

#[derive(Debug)]
struct Watched {
    journal: Arc<Journal>,
    /// The record, until the kernel has the reply. The write can continue after a timeout.
    record: Mutex<Option<usize>>,
}

impl WatchedWrite {
    /// Starts to watch the request with this number. Returns `None` if the kernel has sent the request again, and its
    /// outcome is unknown. It must then fail, because an append must not happen twice.
    pub fn begin(journal: &Arc<Journal>, request: u64, is_resent: bool) -> Option<Self> {
        let record = Mutex::new(Some(journal.writes().begin(request, is_resent)?));
        Some(Self(Arc::new(Watched { journal: journal.clone(), record })))
    }

    /// Removes the record. Must be called after the reply.
    pub fn end(&self) {
        if let Some(record) = self.0.record.lock().take() {
            self.0.journal.writes().free(record);
        }
    }

    /// Returns whether a predecessor has performed the write.
    pub(crate) fn is_done(&self) -> bool {
        self.0.record.lock().and_then(|record| self.0.journal.writes().get(record)) == Some(Outcome::Done)
    }

    pub(crate) fn set(&self, outcome: Outcome) {
        if let Some(record) = *self.0.record.lock() {
            self.0.journal.writes().set(record, outcome);
        }
    }

    /// Calls `add`, which adds a write to the journal and returns whether it has done so. `add` borrows the file's locked
    /// state, so no other record of that file is added or removed in the meantime.
    pub(crate) fn buffer(write: Option<&Self>, inode: InodeId, add: impl FnOnce() -> bool) -> bool {
        let Some(write) = write else { return add() };
        write.set(Outcome::Buffering(inode, write.0.journal.last_change()));
        let is_added = add();
        write.set(if is_added { Outcome::Done } else { Outcome::NotDone });
        is_added
    }
}
