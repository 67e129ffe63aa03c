//! Keeps the replicated record of a session's idleness in step with the lease table. A new leader relies on the record:
//! it does not wait for an idle session, and keeps no unlinked file for it. The record must therefore be gone before
//! any lease of the session is renewed.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_proto::ids::{SessionEpoch, SessionId};
use cairn_proto::protocol::ServiceError;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::leader::context::Context;
use crate::namespace::command::{Action, Outcome};

/// Whether the replicated state shows a session as idle. `None` means that a proposal may or may not be applied.
type Recorded = Option<bool>;

/// The records of all sessions during one leader's term.
#[derive(Default)]
pub(crate) struct IdleRecords(Mutex<HashMap<SessionId, Arc<tokio::sync::Mutex<Recorded>>>>);

/// The right to change whether a session is idle, both in the replicated state and in the lease table.
pub(crate) struct IdleRecord {
    session: (SessionId, SessionEpoch),
    recorded: OwnedMutexGuard<Recorded>,
}

impl IdleRecords {
    /// Notes a session that was idle at the start of the term.
    pub(crate) fn inherit(&self, session: SessionId) {
        self.0.lock().insert(session, Arc::new(Some(true).into()));
    }

    /// Waits for the right to change a session's record.
    pub(crate) async fn lock(&self, session: SessionId, epoch: SessionEpoch) -> IdleRecord {
        let recorded = self.0.lock().entry(session).or_insert_with(|| Arc::new(Some(false).into())).clone();
        IdleRecord { session: (session, epoch), recorded: recorded.lock_owned().await }
    }

    /// Removes a session that has ended in the replicated state.
    pub(crate) fn forget(&self, session: SessionId) {
        self.0.lock().remove(&session);
    }
}

impl IdleRecord {
    /// Changes the record, unless it is known to have this value. A session's proposals are applied in order, so this
    /// also overrides an earlier proposal whose outcome is unknown.
    pub(crate) async fn set(&mut self, context: &Context, is_idle: bool) -> Result<(), ServiceError> {
        if *self.recorded != Some(is_idle) {
            *self.recorded = None;
            let (session, epoch) = self.session;
            let outcome = context.propose(Action::SetIdle { session, epoch, is_idle }).await?;
            if outcome != Outcome::Done {
                return Err(ServiceError::SessionEnded { session });
            }
            *self.recorded = Some(is_idle);
        }
        Ok(())
    }
}
