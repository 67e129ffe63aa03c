//! Continues a session in its next epoch, after a crash of its client, an expiry or a conflict. The caller has checked
//! that the session belongs to the client's certificate.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId, SessionEpoch, SessionId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::metadata::MetadataReply;
use cairn_proto::protocol::resumption::Resumed;
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names as names;

use super::queries::recall_exclusive;
use crate::leader::access::enforcement;
use crate::leader::context::{Context, broken, read_state, require_session, unexpected};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::WaitLimit;
use crate::leader::sessions::session_end;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::{claims, cluster, former_names};

/// Resumes a session that exists or has expired.
pub(super) async fn resume(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    request: RequestId,
    session: SessionId,
    epoch: SessionEpoch,
) -> Result<MetadataReply, ServiceError> {
    leader.second_group.check()?;
    let epoch = start_epoch(context, leader, request, session, epoch).await?;
    if enforcement::is_outdated(context, session)? {
        tracing::warn!(%session, "ending a session because the access rights of its certificate have changed");
        session_end::evict(context, leader, request, session).await?;
        return Err(ServiceError::SessionEnded { session });
    }
    // Only a recall shows whether the holders have changed anything. The claims prevent new leases from now on.
    let mut leased = claims::leased_to_others(&*context.group.view(), session).map_err(broken)?;
    leased.extend(former_names::leased_successors(&*context.group.view(), session).map_err(broken)?);
    let recall = |(inode, holder)| recall_exclusive(context, leader, wait_limit, session, inode, holder);
    futures::future::try_join_all(leased.into_iter().map(recall)).await?;
    let view = context.group.view();
    let sequences = claims::sequences(&*view, session).map_err(broken)?;
    let has_conflict = claims::has_conflict(&*view, session).map_err(broken)?;
    // A session that has ended again in the meantime has no slots, which must not look as if nothing was applied.
    if cluster::served_epoch(&*view, session).map_err(broken)? != Some(epoch) {
        return Err(ServiceError::SessionEnded { session });
    }
    Ok(MetadataReply::Resumed(Resumed { epoch, sequences, has_conflict, servers: context.group.addresses() }))
}

/// Starts the next epoch in the replicated state and in the leader's memory, and returns it.
async fn start_epoch(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    session: SessionId,
    epoch: SessionEpoch,
) -> Result<SessionEpoch, ServiceError> {
    let ended = ServiceError::SessionEnded { session };
    let mut transitions = leader.transitions.lock().await;
    if transitions.evicted.contains(&session) {
        return Err(ended);
    }
    // If this request is canceled after its proposal, the session must not expire before the client has repeated it.
    if cluster::session(&*context.group.view(), session).map_err(broken)?.is_some_and(|record| record.epoch == epoch) {
        leader.sessions.resume(session, context.clock.monotonic());
    }
    let epoch = match context.group.propose(request, Action::ResumeSession { session, epoch }).await? {
        Outcome::Session { epoch, .. } => epoch,
        Outcome::NotApplicable => return Err(ended),
        other => return Err(unexpected(&other)),
    };
    let now = context.clock.monotonic();
    leader.sessions.resume(session, now);
    // A late duplicate must not take away the shared leases that the client has received in the new epoch.
    let is_new = transitions.epochs.insert(session, epoch) != Some(epoch);
    if is_new || !leader.leases.with(|table| table.is_live(session)) {
        tracing::info!(request = request.0, %session, %epoch, "a client has resumed its session");
        leader.leases.with(|table| table.resume_session(session, now));
        leader.reserve.resume(session);
        if let Some(record) = cluster::session(&*context.group.view(), session).map_err(broken)? {
            leader.client_names.add(&record.client, session);
        }
        leader.locks.end_session(context, session);
        metrics::counter!(names::SESSIONS_RESUMED).increment(1);
    }
    Ok(epoch)
}

/// Returns one page of what the cluster has recorded for a session.
pub(super) async fn holdings(
    context: &Context,
    session: SessionId,
    after: Option<InodeId>,
) -> Result<MetadataReply, ServiceError> {
    let view = context.fresh_view().await?;
    require_session(&*view, session)?;
    let limit = tunables().registrations_page as usize;
    read_state(move || claims::holdings(&*view, session, after, limit)).await.map(MetadataReply::Holdings)
}
