//! Session requests: a client opens a session, keeps the session and its leases alive, polls for recalls, and closes
//! the session. [`crate::leader::sessions::session_end`] ends the sessions that are not closed.

use std::time::Duration;

use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::{InodeId, LeaseGeneration, RequestId, SessionEpoch, SessionId};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::locks::RELEASE_CHECK;
use cairn_proto::protocol::metadata::{MetadataReply, SessionEvent};
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names as names;
use tokio::time::Instant;

use super::mutations;
use crate::errors::unavailable;
use crate::leader::context::{Context, broken, require_session, unexpected};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::RECALLS_PER_LOCK;
use crate::leader::sessions::session_end;
use crate::lease::Renewal;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::feature_level::Feature;
use crate::namespace::{claims, cluster};

/// The maximum length of a client name, in bytes. Longer names are truncated.
const CLIENT_NAME_MAX_BYTES: usize = 512;

pub(super) async fn open(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    peer: &PeerIdentity,
    client: String,
) -> Result<MetadataReply, ServiceError> {
    // A group that was restored from a backup may have replaced this metadata group. The restored group would have a
    // higher lineage number. Before it opens a session, the leader therefore waits for a chunk server to report the
    // lineage that it knows. Chunk servers report the lineage when they request the access list. A metadata server
    // without certificates has no access list, and therefore does not wait.
    if context.certificates.get().is_some() {
        leader.second_group.wait_for_first_lineage().await;
    }
    leader.second_group.check()?;
    // The name appears in listings and logs, so it must be printable.
    let mut client = Printable(&client).to_string();
    client.truncate(client.floor_char_boundary(CLIENT_NAME_MAX_BYTES));
    tracing::info!(request = request.0, %client, "opening a session");
    let (name, slots) = (client.clone(), tunables().session_slots);
    let features = context.features()?;
    let action = match features.has(Feature::AccessControl) {
        true => Action::OpenSessionOf { client: name, slots, certificate: peer.name.clone() },
        false => Action::OpenSession { client: name, slots },
    };
    match context.group.propose(request, action).await? {
        Outcome::Session { session, epoch } => {
            let now = context.clock.monotonic();
            leader.leases.with(|table| table.open_session(session, now));
            leader.sessions.renew(session, now);
            leader.reserve.open(session);
            let known = cluster::sessions(&*context.group.view()).map_err(broken)?;
            // An older session with the same host, mount point and name belongs to a client that was killed or is
            // exiting.
            for older in known.iter().filter(|older| older.client == client && older.session < session) {
                // A client chooses its own name and could claim the name of another client. A matching name therefore
                // counts only if both sessions belong to the same certificate.
                if leader.access.is_owner(context, older.session, &peer.name)? == Some(true) {
                    leader.sessions.supersede(older.session, now);
                }
            }
            Ok(MetadataReply::Session {
                session,
                epoch,
                slots: tunables().session_slots,
                timeout_ms: context.options.timings.silence_limit(features.has(Feature::Claims)).as_millis() as u32,
                servers: context.group.addresses(),
            })
        }
        other => Err(unexpected(&other)),
    }
}

/// A keep-alive as the leader received it.
pub(super) struct KeepAlive {
    pub(super) session: SessionId,
    pub(super) epoch: SessionEpoch,
    pub(super) leases: LeaseGeneration,
    pub(super) reserve: ReserveReport,
    /// The time of arrival, on the leader's clock.
    pub(super) received: Duration,
}

/// Handles a keep-alive. A majority must first confirm that this server is still the leader, so that a deposed leader
/// cannot extend a session or a lease.
pub(super) async fn keep_alive(
    context: &Context,
    leader: &Leader,
    deadline: Instant,
    sent: KeepAlive,
) -> Result<MetadataReply, ServiceError> {
    let fenced = ServiceError::SessionFenced { session: sent.session };
    let revocations = leader.leases.revocations();
    let (table, has_claims) = {
        let view = context.leader_view().await?;
        let record = cluster::session(&*view, sent.session).map_err(broken)?;
        if record.is_none_or(|record| record.epoch != sent.epoch) {
            return Err(fenced);
        }
        (cluster::table_epoch(&*view).map_err(broken)?, claims::has_any(&*view, sent.session).map_err(broken)?)
    };
    if has_claims {
        recall_claims(context, leader, sent.session)?;
    }
    leader.sessions.renew(sent.session, context.clock.monotonic());
    let notify = leader.leases.session_notify(sent.session);
    let ended = leader.ended();
    tokio::pin!(ended);
    let (leases, exclusive, reserve) = loop {
        let notified = notify.notified();
        let now = context.clock.monotonic();
        let renewal = leader.leases.with(|table| table.keep_alive(sent.session, sent.leases, sent.received, now));
        let until = match renewal {
            Renewal::Renewed { epoch, exclusive } => {
                // The client may take a claim for a lease, so it must not use any exclusive lease. The table counts the
                // renewal all the same, which gives the client its time for the recalls of its remaining leases.
                let may_have_claims = has_claims || leader.leases.revocations() != revocations;
                let exclusive = if may_have_claims { Duration::ZERO } else { exclusive };
                break (epoch, exclusive, leader.reserve.report(sent.session, sent.reserve));
            }
            Renewal::Changed { epoch } => break (epoch, Duration::ZERO, None),
            Renewal::Overdue { until } => Instant::now() + until.saturating_sub(now),
            Renewal::Fenced => return Err(fenced),
        };
        if Instant::now() >= deadline {
            return Err(unavailable("the client has not responded to a lease recall"));
        }
        tokio::select! {
            () = notified => {}
            () = tokio::time::sleep_until(until.min(deadline)) => {}
            () = &mut ended => return Err(ServiceError::NotLeader { leader: None }),
        }
    };
    Ok(MetadataReply::KeptAlive {
        time: context.group.agreed_time().await,
        table,
        servers: context.group.addresses(),
        leases,
        shared_lease_ms: context.options.timings.leases.shared.as_millis() as u32,
        exclusive_lease_ms: exclusive.as_millis() as u32,
        reserve,
    })
}

/// Asks a session to release its claims, unless it is already being asked. The claims may stem from an expiry, from an
/// earlier leader, or from a lease that the session acquired again while the revocation was in flight.
fn recall_claims(context: &Context, leader: &Leader, session: SessionId) -> Result<(), ServiceError> {
    if !leader.leases.with(|table| table.is_recalling_claims(session)) {
        for inodes in claims::of_session(&*context.group.view(), session).map_err(broken)?.chunks(RECALLS_PER_LOCK) {
            leader.leases.with(|table| table.recall_claims(session, inodes, context.clock.monotonic()));
        }
    }
    Ok(())
}

/// Grants leases on open files again after the lease epoch has changed. The leases are granted before the attributes
/// are read.
pub(super) async fn reclaim(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    inodes: Vec<InodeId>,
) -> Result<MetadataReply, ServiceError> {
    let (refused, epoch) = leader.leases.with(|table| {
        let now = context.clock.monotonic();
        let refused = table.grant(session, &inodes, now);
        // The files that got no lease are recorded as open. Once the session has confirmed the new lease epoch, this
        // record is the only way for the leader to know that the session has these files open.
        table.record_open(session, &refused, now);
        (refused, table.epoch(session))
    });
    let view = context.fresh_view().await?;
    let exists = cluster::session(&*view, session).map_err(broken)?.is_some();
    let Some(epoch) = epoch.filter(|_| exists) else {
        return Err(ServiceError::SessionFenced { session });
    };
    let mut held = Vec::with_capacity(inodes.len());
    for inode in inodes.into_iter().filter(|inode| !refused.contains(inode)) {
        let holder = cluster::exclusive_holder(&*view, inode).map_err(broken)?;
        if holder.is_none_or(|holder| holder == session) {
            held.extend(mutations::attributes(&*view, inode).map_err(broken)?);
        }
    }
    metrics::counter!(names::LEASE_GRANTS).increment(held.len() as u64);
    let sequence = cluster::commit_sequence(&*view).map_err(broken)?;
    Ok(MetadataReply::Reclaimed { held, sequence, generation: epoch })
}

/// Waits until there are lease recalls for the session, but no longer than `wait`.
pub(super) async fn poll(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    wait: Duration,
) -> Result<Vec<SessionEvent>, ServiceError> {
    leader.sessions.renew_if_known(session, context.clock.monotonic());
    let redeliver = context.options.timings.leases.redeliver;
    let deadline = Instant::now() + wait;
    let ended = leader.ended();
    tokio::pin!(ended);
    loop {
        require_session(&*context.group.view(), session)?;
        // This task subscribes to notifications before it takes the pending recalls, so that no later recall is missed.
        let notify = leader.leases.session_notify(session);
        let notified = notify.notified();
        let events = leader.leases.take_recalls(session, context.clock.monotonic());
        if !events.is_empty() || Instant::now() >= deadline {
            return Ok(events);
        }
        let wake_at = deadline.min(Instant::now() + redeliver);
        tokio::select! {
            () = notified => {}
            () = tokio::time::sleep_until(wake_at) => {}
            () = &mut ended => return Err(ServiceError::NotLeader { leader: None }),
        }
    }
}

/// Records that the client has acknowledged a recall.
pub(super) fn recall_done(context: &Context, leader: &Leader, session: SessionId, ticket: u64, open: bool) {
    if ticket & RELEASE_CHECK != 0 {
        leader.release_checks.done(session, ticket);
        return;
    }
    let now = context.clock.monotonic();
    leader.sessions.renew_if_known(session, now);
    if let Some(took) = leader.leases.with(|table| table.recall_done(session, ticket, open, now)) {
        metrics::histogram!(names::LEASE_RECALL_SECONDS).record(took);
    }
}

pub(super) async fn close(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    session: SessionId,
    epoch: SessionEpoch,
) -> Result<MetadataReply, ServiceError> {
    let record = cluster::session(&*context.fresh_view().await?, session).map_err(broken)?;
    // If the session no longer exists, this is a retry of a close request whose response was lost.
    if let Some(record) = record {
        if record.epoch != epoch {
            return Err(ServiceError::SessionFenced { session });
        }
        tracing::info!(request = request.0, %session, client = record.client, "a client is closing its session");
        session_end::end(context, leader, request, session).await?;
    }
    Ok(MetadataReply::Done)
}
