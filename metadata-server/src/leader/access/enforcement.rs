//! The worker that enforces revocations and grants by ending the affected sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::{Role, ServiceError};

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Term;
use crate::leader::sessions::session_end;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::cluster::SessionRecord;
use crate::namespace::{access, access_list, cluster};
use crate::storage::ReadView;

/// Ends the sessions that were opened before their certificate was revoked or the certificate's grant was changed. The
/// affected clients open new sessions if they are still authorized.
#[derive(Default)]
pub(crate) struct Enforcement {
    enforced: Changes,
    /// The change counters of the access list when nothing was left to enforce.
    counters: Option<[u64; 4]>,
}

impl Worker for Enforcement {
    const NAME: &'static str = "access-changes";
    const TASK: &'static str = "end the sessions whose access rights have changed";
    const INTERVAL: Duration = Duration::from_millis(250);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let counters = Some(access_list::change_counters(&*context.group.view()).map_err(broken)?);
        if counters == self.counters {
            return Ok(Next::Idle);
        }
        let Some((changes, sessions)) = overdue(context, &self.enforced)? else {
            self.counters = counters;
            return Ok(Next::Idle);
        };
        // The cache of grants is normally cleared by the handler of the request that changed the grant. The cache is
        // cleared here as well, because that request may have timed out before the change was applied.
        leader.access.forget_grants();
        let mut result = Ok(Next::Idle);
        for session in sessions {
            tracing::warn!(%session, "ending a session because the access rights of its certificate have changed");
            if let Err(error) = session_end::evict(context, leader, RequestId::NONE, session).await {
                result = Err(Failure::new(format!("session {session}: {error}")));
            }
        }
        if result.is_ok() {
            self.enforced = changes;
        }
        result
    }
}

/// Returns whether the access rights of a session's certificate have changed since the session was opened. The worker
/// misses such a change if the session has expired and is resumed later.
pub(crate) fn is_outdated(context: &Context, session: SessionId) -> Result<bool, ServiceError> {
    let view = context.group.view();
    let Some(record) = cluster::session(&*view, session).map_err(broken)? else { return Ok(false) };
    precedes(&*view, &record, &changes(&*view)?)
}

/// The time of the latest revocation or grant change for each certificate.
type Changes = BTreeMap<String, Timestamp>;

/// Returns the times of all access changes, and the sessions that were opened before a change to their certificate.
/// Returns None if nothing has changed since `enforced`.
fn overdue(context: &Context, enforced: &Changes) -> Result<Option<(Changes, Vec<SessionId>)>, ServiceError> {
    let view = context.group.view();
    let (changes, mut sessions) = (changes(&*view)?, Vec::new());
    if changes == *enforced {
        return Ok(None);
    }
    for record in cluster::sessions(&*view).map_err(broken)? {
        sessions.extend(precedes(&*view, &record, &changes)?.then_some(record.session));
    }
    Ok(Some((changes, sessions)))
}

fn changes(view: &dyn ReadView) -> Result<Changes, ServiceError> {
    let revoked = access::revocations(view).map_err(broken)?.into_iter();
    let revoked = revoked.filter(|(revocation, _)| revocation.role == Role::Mount);
    let granted = access::grants(view).map_err(broken)?.into_iter().map(|(name, _, at)| (name, at));
    let mut changes = Changes::new();
    for (name, at) in revoked.map(|(revocation, at)| (revocation.name, at)).chain(granted) {
        let last = changes.entry(name).or_insert(at);
        *last = at.max(*last);
    }
    Ok(changes)
}

/// Returns whether a session was opened before the last change to its certificate.
fn precedes(view: &dyn ReadView, record: &SessionRecord, changes: &Changes) -> Result<bool, ServiceError> {
    let owner = access::session_owner(view, record.session).map_err(broken)?;
    Ok(owner.and_then(|owner| changes.get(&owner)).is_some_and(|at| record.opened <= *at))
}
