//! Enforces revocations and grants. It ends the affected sessions, and builds the index of file names that grants need.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::{Role, ServiceError};

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::sessions::session_end;
use crate::namespace::command::Action;
use crate::namespace::{access, cluster};

/// The interval between checks for sessions whose certificate was revoked or got a different grant.
const INTERVAL: Duration = Duration::from_millis(250);
/// The number of names that one command adds to the index, and the pause between two commands.
const INDEXED_AT_ONCE: u32 = 2000;
const INDEX_PAUSE: Duration = Duration::from_millis(10);

/// Ends the sessions that were opened before their certificate was revoked or its grant was changed. Their clients open
/// new sessions if they are still allowed to.
pub(crate) async fn enforce(context: &Context, leader: &Leader) {
    let mut enforced = Changes::new();
    loop {
        match overdue(context, &enforced) {
            Ok(None) => {}
            Ok(Some((changes, sessions))) => {
                // The request that proposed the change may have timed out before the change was applied, without
                // clearing the cache.
                leader.access.forget_grants();
                let mut is_done = true;
                for session in sessions {
                    tracing::warn!(
                        %session,
                        "ending a session because the access rights of its certificate have changed"
                    );
                    if let Err(error) = session_end::evict(context, leader, RequestId::random(), session).await {
                        tracing::warn!(%session, %error, "cannot end the session yet; retrying");
                        is_done = false;
                    }
                }
                if is_done {
                    enforced = changes;
                }
            }
            Err(error) => tracing::warn!(
                %error, "cannot read the access rights of certificates; retrying"),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The time of the latest revocation or grant change for each certificate.
type Changes = BTreeMap<String, Timestamp>;

/// Returns the current changes and the sessions that predate them, or None if nothing has changed since `enforced`.
fn overdue(context: &Context, enforced: &Changes) -> Result<Option<(Changes, Vec<SessionId>)>, ServiceError> {
    let view = context.group.view();
    let (mut changes, mut sessions) = (Changes::new(), Vec::new());
    let revoked = access::revocations(&*view).map_err(broken)?.into_iter();
    let revoked = revoked.filter(|(revocation, _)| revocation.role == Role::Mount);
    let granted = access::grants(&*view).map_err(broken)?.into_iter().map(|(name, _, at)| (name, at));
    for (name, at) in revoked.map(|(revocation, at)| (revocation.name, at)).chain(granted) {
        let last = changes.entry(name).or_insert(at);
        *last = at.max(*last);
    }
    if changes == *enforced {
        return Ok(None);
    }
    for record in cluster::sessions(&*view).map_err(broken)? {
        let owner = access::session_owner(&*view, record.session).map_err(broken)?;
        if owner.and_then(|owner| changes.get(&owner)).is_some_and(|at| record.opened <= *at) {
            sessions.push(record.session);
        }
    }
    Ok(Some((changes, sessions)))
}

/// Adds to the index the names of inodes that were created before the feature level that introduced the index.
pub(crate) async fn index_names(context: &Context) {
    loop {
        let is_done = access::names_are_indexed(&*context.group.view()).map_err(broken);
        let pause = match is_done {
            Ok(true) => INTERVAL,
            Ok(false) => match context.propose(Action::IndexNames { limit: INDEXED_AT_ONCE }).await {
                Ok(_) => INDEX_PAUSE,
                Err(_) => INTERVAL,
            },
            Err(_) => INTERVAL,
        };
        tokio::time::sleep(pause).await;
    }
}
