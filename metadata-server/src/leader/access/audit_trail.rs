//! A server's audit log, and the requests that it has already considered for logging.

use std::collections::BTreeMap;

use cairn_proto::ids::{SessionId, SlotId};
use cairn_proto::protocol::metadata::Stamp;
use cairn_runtime::telemetry::AuditLog;
use parking_lot::Mutex;

/// The maximum number of session slots that are tracked. A slot holds a client's latest mutation, so tracking the slots
/// lets the server recognize retries. If a slot is dropped, the worst result is an extra line in the audit log that is
/// marked as unconfirmed.
const MAX_SLOTS: usize = 65_536;

/// The audit state of a server. It exists only if the configuration specifies an audit log.
pub(crate) struct AuditTrail {
    pub(crate) log: AuditLog,
    pub(crate) seen: SeenRequests,
}

/// For each request slot, the sequence number of the last mutation that this server has proposed.
#[derive(Default)]
pub(crate) struct SeenRequests(Mutex<BTreeMap<(SessionId, SlotId), u64>>);

impl SeenRequests {
    /// Records a request, and returns whether it is new.
    pub(crate) fn insert(&self, stamp: &Stamp) -> bool {
        let mut slots = self.0.lock();
        let last = slots.insert((stamp.session, stamp.slot), stamp.sequence);
        if slots.len() > MAX_SLOTS {
            slots.pop_first();
        }
        last != Some(stamp.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::test_kit::builders::STAMP;

    #[test]
    fn the_oldest_session_is_forgotten_when_the_table_is_full() {
        let seen = SeenRequests::default();
        let insert = |id: usize, sequence| seen.insert(&Stamp { session: SessionId(id as u64), sequence, ..STAMP });
        assert!((0..MAX_SLOTS).all(|session| insert(session, 1)));
        assert!(!insert(0, 1) && insert(0, 2));
        assert!(insert(MAX_SLOTS, 1));
        assert!(!insert(1, 1) && insert(0, 2));
    }
}
