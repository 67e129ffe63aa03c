//! The release checks that clients have not responded to yet. A release check asks a client whether
//! it still holds a lock. The checks are delivered like recalls, but are not in the lease table. A slow response
//! therefore delays only the request that waits for the response, and the client does not lose its leases.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId, SessionId};
use cairn_proto::protocol::metadata::SessionEvent;
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::leases::Leases;

/// The outstanding checks during one leader's term, by session and by the check's ID (its ticket).
#[derive(Default)]
pub(crate) struct ReleaseChecks(Mutex<BTreeMap<(SessionId, u64), Check>>);

struct Check {
    inode: InodeId,
    /// The session's next poll must deliver the check.
    is_due: bool,
    /// Wakes the waiting request with the client's response.
    waiter: oneshot::Sender<bool>,
}

impl ReleaseChecks {
    /// Sends a check and waits for the response. The check is sent again at the interval `redeliver`, because the poll
    /// response that carries the check can be lost. Returns whether the client cannot pass on its retained locks.
    pub(crate) async fn ask(&self, leases: &Leases, session: SessionId, inode: InodeId, redeliver: Duration) -> bool {
        // The ID of the check is random, so that a late response to a previous leader's check does not match any check
        // of this leader.
        let key = (session, RequestId::random().0);
        let (waiter, mut done) = oneshot::channel();
        self.0.lock().insert(key, Check { inode, is_due: true, waiter });
        let _pending = DropGuard::new(key, |key| drop(self.0.lock().remove(&key)));
        loop {
            leases.session_notify(session).notify_waiters();
            if let Ok(is_kept) = tokio::time::timeout(redeliver, &mut done).await {
                return is_kept == Ok(true);
            }
            self.0.lock().entry(key).and_modify(|check| check.is_due = true);
        }
    }

    /// Waits until there are checks to deliver to a session.
    pub(crate) async fn next(&self, leases: &Leases, session: SessionId) -> Vec<SessionEvent> {
        leases.next_events(session, || self.take(session)).await
    }

    fn take(&self, session: SessionId) -> Vec<SessionEvent> {
        let mut checks = self.0.lock();
        let due = checks.range_mut((session, 0)..=(session, u64::MAX)).filter(|(_, check)| check.is_due);
        let deliver = |(&(_, ticket), check): (&(SessionId, u64), &mut Check)| {
            check.is_due = false;
            SessionEvent::ReleaseCheck(check.inode, ticket)
        };
        due.take(tunables().recalls_per_poll).map(deliver).collect()
    }

    /// Passes on a session's response. Returns false if the ticket belongs to no outstanding check.
    pub(crate) fn done(&self, session: SessionId, ticket: u64, is_kept: bool) -> bool {
        // The request may have ended, so the send may fail.
        self.0.lock().remove(&(session, ticket)).map(|check| check.waiter.send(is_kept)).is_some()
    }
}
