//! Changes the grant of a certificate without losing a change that its clients have acknowledged.
//!
//! A client learns its grant when it opens a session, so most changes end the certificate's sessions. A client buffers
//! changes only under exclusive leases. The leader therefore grants no new ones, recalls the others, ends the sessions,
//! and only then changes the grant. No session opens in between, and a failure at any point leaves the old grant.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::access::Grant;
use tokio::time::{Instant, timeout_at};

use crate::errors::{invalid, unavailable};
use crate::leader::access::access_lists;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::{deadline_missed, recall_all};
use crate::leader::sessions::session_end;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::{access, claims, cluster};

/// The time that clients have to store their changes. It is shorter than the timeout of `cairnctl`.
const TIME_TO_STORE: Duration = Duration::from_secs(60);
/// The same time before a grant is removed, which no client may delay any further.
const TIME_TO_STORE_BEFORE_REMOVAL: Duration = Duration::from_secs(5);
/// The time that a client which has just returned has to store its changes, and so to end its claims.
const TIME_TO_END_CLAIMS: Duration = Duration::from_secs(5);
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sets the grant of a certificate. `None` authorizes nothing.
pub(super) async fn change(
    context: &Context,
    leader: &Arc<Leader>,
    (request, by): (RequestId, &PeerIdentity),
    certificate: String,
    grant: Option<Grant>,
) -> Result<(), ServiceError> {
    tracing::warn!(request = request.0, by = by.name, certificate, ?grant, "changing the grant of a certificate");
    let old = access::grant_of(&*context.fresh_view().await?, &certificate).map_err(broken)?;
    if let Some(grant) = grant.filter(|new| access::is_extension(old, new))
        && record(context, leader, request, Action::ExtendGrant { certificate: certificate.clone(), grant }).await?
    {
        return access_lists::refresh(context, true).await.map(drop);
    }
    let deadline = Instant::now() + if grant.is_some() { TIME_TO_STORE } else { TIME_TO_STORE_BEFORE_REMOVAL };
    let paused = timeout_at(deadline, leader.access.pause(&certificate)).await;
    let stored = match paused {
        // Without a grant, the clients are shut out already.
        Ok(_) if old.is_none() => Ok(Vec::new()),
        Ok(_) => store_changes(context, leader, deadline, &certificate).await,
        Err(_) => Err(deadline_missed()),
    };
    // A removal shuts a client out, like a revocation. `Enforcement` then ends its sessions.
    if grant.is_some() {
        let end = |session| session_end::evict(context, leader, request, session);
        futures::future::try_join_all(stored?.into_iter().map(end)).await?;
    }
    record(context, leader, request, Action::Grant { certificate, grant }).await?;
    drop(paused);
    access_lists::refresh(context, true).await.map(drop)
}

/// Proposes a change of a grant, and returns whether it has applied.
async fn record(context: &Context, leader: &Leader, request: RequestId, action: Action) -> Result<bool, ServiceError> {
    let _changing = leader.keys.lock().await;
    let outcome = context.group.propose(request, action).await?;
    leader.access.forget_grants();
    Ok(outcome == Outcome::Done)
}

/// Makes the clients of a certificate store everything that they have buffered, and returns their sessions.
async fn store_changes(
    context: &Context,
    leader: &Arc<Leader>,
    deadline: Instant,
    certificate: &str,
) -> Result<Vec<SessionId>, ServiceError> {
    let give_up = Instant::now() + TIME_TO_END_CLAIMS;
    // An operation log creates further leased files, so there can be several rounds.
    loop {
        let (view, name) = (context.fresh_view().await?, certificate.to_owned());
        let (sessions, held, claiming) = read_state(move || {
            let (sessions, mut held, mut claiming) = (access::sessions_of(&*view, &name)?, Vec::new(), Vec::new());
            for &session in &sessions {
                let inodes = cluster::held_exclusively(&*view, session, usize::MAX)?;
                held.extend(inodes.into_iter().map(|inode| (inode, session)));
                claiming.extend(claims::has_any(&*view, session)?.then_some(session));
            }
            Ok((sessions, held, claiming))
        })
        .await?;
        if held.is_empty() && claiming.is_empty() {
            return Ok(sessions);
        }
        if !claiming.is_empty() && Instant::now() >= give_up {
            let evict = |session| format!("`cairnctl session evict --session {session}`");
            return Err(invalid(format!(
                "the grant is unchanged, because a client of {certificate} does not respond or cannot store its \
                 changes, which would be lost; try again when it works, or give them up with {}",
                Vec::from_iter(claiming.into_iter().map(evict)).join(" and ")
            )));
        }
        if Instant::now() >= deadline {
            return Err(unavailable(format!("the clients of {certificate} are still storing changes; try again")));
        }
        match held.is_empty() {
            true => tokio::time::sleep(CLAIM_POLL_INTERVAL).await,
            false => recall_all(context, leader, deadline, held).await?,
        }
    }
}
