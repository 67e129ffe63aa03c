//! Records how far the cluster has stored the operation log, so that a successor never applies an operation twice. A
//! batch whose response is missing has been applied if its request slot has reached the batch's sequence number.

use cairn_proto::ids::SessionEpoch;
use cairn_proto::protocol::resumption::Resumed;
use parking_lot::Mutex;

use super::journal::JournalLink;
use super::log_position::{Position, SentBatch};

/// The progress of one operation log. The client that wrote the log and the successors that replay it share this value.
#[derive(Debug, Default)]
pub(crate) struct LogProgress {
    /// The journal in which the log is kept.
    pub(crate) journal: JournalLink,
    position: Mutex<Position>,
    /// The epoch in which a successor has resumed the session.
    resumed_in: Mutex<Option<SessionEpoch>>,
}

impl LogProgress {
    /// Creates the progress of an empty log.
    pub(crate) fn new(journal: JournalLink) -> Self {
        Self::at(Position::default(), journal)
    }

    pub(super) fn at(position: Position, journal: JournalLink) -> Self {
        Self { journal, position: Mutex::new(position), resumed_in: Mutex::default() }
    }

    /// Returns the number of the last operation that is known to be stored.
    pub(crate) fn stored(&self) -> u64 {
        self.position.lock().stored
    }

    /// Returns the epoch in which a successor has resumed the session, if one has.
    pub(crate) fn resumed_in(&self) -> Option<SessionEpoch> {
        *self.resumed_in.lock()
    }

    /// Returns the batch that has no response.
    pub(crate) fn sent(&self) -> Option<SentBatch> {
        self.position.lock().sent
    }

    /// Records a batch just before it is sent for the first time.
    pub(crate) fn sends(&self, batch: SentBatch) {
        let mut position = self.position.lock();
        position.sent = Some(batch);
        self.journal.set_position(*position);
    }

    /// Records that no batch is in flight, and that the operations up to `stored` are stored.
    pub(crate) fn settle(&self, stored: u64) {
        let mut position = self.position.lock();
        *position = Position { stored: stored.max(position.stored), sent: None };
        self.journal.set_position(*position);
    }

    /// Settles the batch that was in flight. Must be called before the resumed session sends a mutation, which could
    /// use the same slot. After a conflict, the batch counts as not stored, because the cluster may have refused some
    /// of its operations. The cluster then refuses all of them again.
    pub(crate) fn resume(&self, resumed: &Resumed) {
        let is_applied = |sent: &SentBatch| resumed.sequences.get(usize::from(sent.slot)) >= Some(&sent.sequence);
        self.settle(self.sent().filter(|sent| is_applied(sent) && !resumed.has_conflict).map_or(0, |sent| sent.up_to));
        *self.resumed_in.lock() = Some(resumed.epoch);
        self.journal.set_epoch(resumed.epoch);
    }
}
