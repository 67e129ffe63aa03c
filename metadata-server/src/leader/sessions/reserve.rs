//! The leader's write reserve, which is the disk space that is set aside for writes that clients have acknowledged but
//! not stored yet. A ledger keeps account of this space. This module passes the reports of disks and clients to the
//! ledger, and gives each client its space reservation.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::write_reserve::{ReserveReport, ReserveShare, ReserveStatus};
use cairn_runtime::telemetry::metric_names as names;
use parking_lot::Mutex;

use crate::write_reserve::{Ledger, Totals};

/// The ledger for one leader's term.
#[derive(Default)]
pub(crate) struct WriteReserve {
    ledger: Mutex<Ledger>,
    /// Whether the log has warned of full disks. A new cluster has no budget at first, although nothing is full.
    has_warned: AtomicBool,
}

impl WriteReserve {
    /// Wraps a new ledger, which does not know the reservations of existing sessions yet.
    pub(crate) fn new(ledger: Ledger) -> Self {
        Self { ledger: Mutex::new(ledger), has_warned: AtomicBool::new(false) }
    }

    /// Records that a session was opened.
    pub(crate) fn open(&self, session: SessionId) {
        self.ledger.lock().open(session);
    }

    /// Records that a session was resumed.
    pub(crate) fn resume(&self, session: SessionId) {
        self.ledger.lock().resume(session);
    }

    /// Releases the reservation of a session that has ended or has been silent for long.
    pub(crate) fn end(&self, session: SessionId) {
        self.ledger.lock().end(session);
    }

    /// Removes all sessions for which `is_open` returns false.
    pub(crate) fn retain(&self, is_open: impl FnMut(SessionId) -> bool) {
        self.ledger.lock().retain(is_open);
    }

    /// Handles a client's report on its space reservation. The report must arrive in a keep-alive whose lease epoch was
    /// issued by this leader. Such an epoch proves that the client has received a response from this leader, and
    /// therefore no longer accepts responses from previous leaders.
    pub(crate) fn report(&self, session: SessionId, report: ReserveReport) -> Option<ReserveShare> {
        self.ledger.lock().report(session, report)
    }

    /// Returns the status of the reserve, for administrators.
    pub(crate) fn status(&self) -> ReserveStatus {
        let Totals { budget, granted, full } = self.ledger.lock().totals();
        ReserveStatus { budget_bytes: budget, granted_bytes: granted, full: budget == Some(0), full_mounts: full }
    }

    /// Sets the number of bytes that all reservations together may cover.
    pub(super) fn set_budget(&self, bytes: u64) {
        let before = {
            let mut ledger = self.ledger.lock();
            let before = ledger.totals().budget;
            ledger.set_budget(bytes);
            before
        };
        match (before, bytes) {
            (Some(0), 1..) if self.has_warned.load(Relaxed) => {
                tracing::info!(budget_bytes = bytes, "the disks have free space again")
            }
            (Some(1..), 0) => {
                self.has_warned.store(true, Relaxed);
                tracing::warn!("the disks are full, or too few report their free space; clients cannot buffer writes")
            }
            _ => {}
        }
    }

    /// Limits the reservations to what the metadata servers can store.
    pub(crate) fn set_limit(&self, bytes: Option<u64>) {
        self.ledger.lock().set_limit(bytes);
    }

    /// Returns the number of sessions that are neither idle nor silent.
    pub(crate) fn sessions(&self) -> usize {
        self.ledger.lock().sessions()
    }

    /// Returns whether a session may have buffered data.
    pub(crate) fn may_hold_data(&self, session: SessionId) -> bool {
        self.ledger.lock().may_hold_data(session)
    }

    /// Sets the gauges of the write reserve, whose values only the leader knows.
    pub(crate) fn set_gauges(&self) {
        let Totals { budget, granted, full } = self.ledger.lock().totals();
        metrics::gauge!(names::WRITE_RESERVE_BUDGET_BYTES).set(budget.unwrap_or(0) as f64);
        metrics::gauge!(names::WRITE_RESERVE_GRANTED_BYTES).set(granted as f64);
        metrics::gauge!(names::WRITE_RESERVE_FULL_MOUNTS).set(f64::from(full));
    }
}
