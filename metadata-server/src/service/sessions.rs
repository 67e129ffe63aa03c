//! Session requests: a client opens a session, keeps the session and its leases alive, polls for recalls, and closes
//! the session. [`crate::leader::sessions::session_end`] ends the sessions that are not closed.

use std::time::Duration;

use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::{InodeId, LeaseGeneration, RequestId, SessionEpoch, SessionId, TableEpoch};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::idleness::Woken;
use cairn_proto::protocol::metadata::{LeaseRecall, MetadataReply};
use cairn_proto::protocol::write_reserve::{ReserveReport, ReserveShare};
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names as names;
use tokio::time::Instant;

use super::{claim_uses, mutations};
use crate::errors::unavailable;
use crate::leader::context::{Context, broken, require_session, unexpected};
use crate::leader::leadership::Leader;
use crate::leader::sessions::session_end;
use crate::lease::Renewal;
use crate::namespace::command::{Action, Outcome};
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
    let _permit = leader.access.permit(&peer.name).ok_or_else(|| unavailable("the client's grant is being changed"))?;
    // The name appears in listings and logs, so it must be printable.
    let mut client = Printable(&client).to_string();
    client.truncate(client.floor_char_boundary(CLIENT_NAME_MAX_BYTES));
    tracing::info!(request = request.0, %client, "opening a session");
    let slots = tunables().session_slots;
    let action = Action::OpenSessionOf { client: client.clone(), slots, certificate: peer.name.clone() };
    match context.group.propose(request, action).await? {
        Outcome::Session { session, epoch } => {
            let now = context.clock.monotonic();
            leader.leases.with(|table| table.open_session(session, now));
            leader.sessions.renew(session, now);
            leader.reserve.open(session);
            // An older session with the same host, mount point and name belongs to a client that was killed or is
            // exiting.
            for older in leader.client_names.add(&client, session) {
                // A client chooses its own name and could claim the name of another client. A matching name therefore
                // counts only if both sessions belong to the same certificate.
                if leader.access.is_owner(context, older, &peer.name)? == Some(true) {
                    leader.sessions.supersede(older, now);
                }
            }
            Ok(MetadataReply::Session {
                session,
                epoch,
                slots,
                timeout_ms: context.options.timings.session_timeout.as_millis() as u32,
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

/// What a keep-alive has renewed.
struct Renewed {
    table: TableEpoch,
    leases: LeaseGeneration,
    /// The time for which exclusive leases are valid, or `None` if no lease was renewed.
    exclusive: Option<Duration>,
    reserve: Option<ReserveShare>,
    /// The leases that the session has lost while it was idle.
    lost: Vec<InodeId>,
}

/// Handles a keep-alive.
pub(super) async fn keep_alive(
    context: &Context,
    leader: &Leader,
    deadline: Instant,
    sent: KeepAlive,
) -> Result<MetadataReply, ServiceError> {
    let Renewed { table, leases, exclusive, reserve, .. } = renew(context, leader, deadline, sent, false).await?;
    Ok(MetadataReply::KeptAlive {
        time: context.group.agreed_time().await,
        table,
        servers: context.group.addresses(),
        leases,
        shared_lease_ms: context.options.timings.leases.shared.as_millis() as u32,
        exclusive_lease_ms: exclusive.unwrap_or_default().as_millis() as u32,
        reserve,
    })
}

/// Handles the keep-alive of a client that has been idle.
pub(super) async fn wake(
    context: &Context,
    leader: &Leader,
    deadline: Instant,
    sent: KeepAlive,
) -> Result<MetadataReply, ServiceError> {
    let Renewed { table, leases, exclusive, reserve, lost } = renew(context, leader, deadline, sent, true).await?;
    Ok(MetadataReply::Woken(Woken {
        lost,
        leases,
        shared_lease_ms: exclusive.map_or(0, |_| context.options.timings.leases.shared.as_millis() as u32),
        exclusive_lease_ms: exclusive.unwrap_or_default().as_millis() as u32,
        time: context.group.agreed_time().await,
        table,
        reserve,
    }))
}

/// Handles a client's declaration that it is idle, which renews only its session.
pub(super) async fn idle(
    context: &Context,
    leader: &Leader,
    (session, epoch): (SessionId, SessionEpoch),
    (leases, number): (LeaseGeneration, u64),
) -> Result<MetadataReply, ServiceError> {
    confirm(context, session, epoch).await?;
    // A client with claims has not finished its replay.
    let has_claims = claims::has_any(&*context.group.view(), session).map_err(broken)?;
    let mut record = leader.idle_records.lock(session, epoch).await;
    let is_accepted = !has_claims && leader.leases.with(|table| table.go_idle(session, leases, number));
    let accepted = is_accepted.then(|| leader.sessions.spread());
    if let Some(spread) = accepted {
        leader.sessions.renew_with_pause(session, context.clock.monotonic(), spread.idle_silence());
        leader.reserve.end(session);
        record.set(context, true).await?;
    }
    Ok(MetadataReply::Idle { accepted, servers: context.group.addresses() })
}

/// Checks that a session exists. A majority must first confirm that this server is still the leader, so that a deposed
/// leader cannot extend a session or a lease. Returns the epoch of the table.
async fn confirm(context: &Context, session: SessionId, epoch: SessionEpoch) -> Result<TableEpoch, ServiceError> {
    let view = context.leader_view().await?;
    if cluster::served_epoch(&*view, session).map_err(broken)? != Some(epoch) {
        return Err(ServiceError::SessionEnded { session });
    }
    cluster::table_epoch(&*view).map_err(broken)
}

/// Renews a session and its leases. `is_waking` means that the client knows that it has been idle.
async fn renew(
    context: &Context,
    leader: &Leader,
    deadline: Instant,
    sent: KeepAlive,
    is_waking: bool,
) -> Result<Renewed, ServiceError> {
    let (session, number) = (sent.session, sent.reserve.number);
    let table = confirm(context, session, sent.epoch).await?;
    let mut record = leader.idle_records.lock(session, sent.epoch).await;
    if !leader.leases.with(|table| table.precedes_idleness(session, number)) {
        leader.sessions.renew_with_pause(session, context.clock.monotonic(), Duration::ZERO);
        record.set(context, false).await?;
    }
    let (carried, lost) = leader.leases.with(|table| {
        let now = context.clock.monotonic();
        if is_waking {
            return table.wake(session, (sent.leases, number), now);
        }
        table.stay_awake(session, number, now);
        (sent.leases, Vec::new())
    });
    drop(record);
    let notify = leader.leases.session_notify(sent.session);
    let ended = leader.ended();
    tokio::pin!(ended);
    let (leases, exclusive, reserve) = loop {
        let notified = notify.notified();
        let now = context.clock.monotonic();
        let renewal = leader.leases.with(|table| table.keep_alive(sent.session, carried, sent.received, now));
        let until = match renewal {
            Renewal::Renewed { epoch, exclusive } => {
                break (epoch, Some(exclusive), leader.reserve.report(sent.session, sent.reserve));
            }
            Renewal::Changed { epoch } => break (epoch, None, None),
            Renewal::Overdue { until } => Instant::now() + until.saturating_sub(now),
            Renewal::Ended => return Err(ServiceError::SessionEnded { session }),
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
    Ok(Renewed { table, leases, exclusive, reserve, lost })
}

/// Grants leases on open files again after the lease epoch has changed. The leases are granted before the attributes
/// are read.
pub(super) async fn reclaim(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    inodes: Vec<InodeId>,
) -> Result<MetadataReply, ServiceError> {
    // A file that another session has leased exclusively gets no lease, because that session's commits would wait for
    // its recall. This view may be stale, so the holder is checked again for the response.
    let (mut wanted, mut refused) = (Vec::new(), Vec::new());
    {
        let view = context.group.view();
        for inode in inodes {
            match cluster::other_exclusive_holder(&*view, session, inode).map_err(broken)? {
                Some(_) => refused.push(inode),
                None => wanted.push(inode),
            }
        }
    }
    let epoch = leader.leases.with(|table| {
        let now = context.clock.monotonic();
        refused.extend(table.grant(session, &wanted, now));
        // The files that got no lease are recorded as open. Once the session has confirmed the new lease epoch, this
        // record is the only way for the leader to know that the session has these files open.
        table.record_open(session, &refused, now);
        table.epoch(session)
    });
    let view = context.fresh_view().await?;
    let exists = cluster::served_epoch(&*view, session).map_err(broken)?.is_some();
    let Some(epoch) = epoch.filter(|_| exists) else {
        return Err(ServiceError::SessionEnded { session });
    };
    let mut held = Vec::with_capacity(wanted.len());
    for inode in wanted.into_iter().filter(|inode| !refused.contains(inode)) {
        if cluster::other_exclusive_holder(&*view, session, inode).map_err(broken)?.is_none() {
            held.extend(mutations::attributes(&*view, inode).map_err(broken)?);
        }
    }
    // The client continues to read the files from its cache.
    claim_uses::record(context, &*view, session, claim_uses::of_files(&held)).await?;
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
) -> Result<Vec<LeaseRecall>, ServiceError> {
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

/// Records that the client has acknowledged a recall or a release check.
pub(super) fn recall_done(context: &Context, leader: &Leader, session: SessionId, ticket: u64, open: bool) {
    if leader.release_checks.done(session, ticket, open) {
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
            return Err(ServiceError::SessionEnded { session });
        }
        tracing::info!(request = request.0, %session, client = record.client, "a client is closing its session");
        session_end::end(context, leader, request, session).await?;
    }
    Ok(MetadataReply::Done)
}
