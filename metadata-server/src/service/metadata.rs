//! `Service::Metadata` handles the requests of clients. Only the leader handles them.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::{Answer, Incoming, PeerIdentity};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::access::{Grant, KnownGrant};
use cairn_proto::protocol::errors::MIGRATING;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, Query, QueryResult};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::rooted_ids::with_root;
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names::{CLIENT_REQUESTS, LOAD_REPORTS};
use tokio::time::Instant;

use super::audit::Author;
use super::inspection::{self, Viewer};
use super::mutations::{self, MutationRequest};
use super::queries::{self, QueryRequest};
use super::sessions::{self, KeepAlive};
use super::snapshot_reads::{self, read_for};
use super::{
    checks, events, folder_replicas, gateways, holds, lock_releases, lock_wait, loss_reports, management,
    moved_directories, operation_log, restores, resumption, scope, tables, trash, turns,
};
use crate::errors::{invalid, unavailable};
use crate::leader::context::{Context, broken, require_session};
use crate::leader::large_batches;
use crate::leader::leadership::{CurrentLeader, Leader};
use crate::leader::replication::repair;
use crate::leader::sessions::mutation_fence::WaitLimit;
use crate::namespace::usage::reports;

/// The maximum duration of a long poll, in milliseconds.
const MAX_POLL_MS: u32 = 30_000;
/// A long poll returns this much earlier than its caller's timeout.
const POLL_MARGIN: Duration = Duration::from_millis(200);

/// Handles one request from a client, within the limits of its certificate's grant.
pub(super) async fn handle(
    context: &Arc<Context>,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    incoming: &Incoming,
) -> Result<Answer, ServiceError> {
    let leader = current.get().map_err(|error| if is_migrating(context) { unavailable(MIGRATING) } else { error })?;
    let grant = leader.access.grant_of(context, &peer.name)?;
    let message = with_root(grant.folder, || incoming.message::<MetadataRequest>())?;
    if let MetadataRequest::Table { known } = message {
        return tables::for_client(context, &leader, known).await;
    }
    // If a request has to wait for other clients and cannot be parked, the leader lets it wait until the requesting
    // client has timed out. An earlier error response would make the requesting client search for another leader.
    let deadline = Instant::now() + incoming.timeout;
    let wait_limit = match message.session().filter(|_| may_park(&message)) {
        Some(session) => WaitLimit::or_parked(&leader, deadline, (session, incoming.request)),
        None => WaitLimit::until(deadline),
    };
    let large_batch = large_batches::stamp_of(&message);
    let serving = std::pin::pin!(serve(context, &leader, (peer, grant), incoming, &wait_limit, message));
    let result = match large_batch {
        Some(stamp) => leader.large_batches.serve_once((peer.name.as_str(), incoming.request, stamp), serving).await,
        None => serving.await,
    };
    match result {
        Ok(reply) => with_root(grant.folder, || Answer::message(&reply)),
        Err(_) if wait_limit.is_parked() => Answer::message(&MetadataReply::Busy),
        // The client discards or replays its changes when it is told that its session has ended. A leader without a
        // quorum cannot know that.
        Err(ended @ ServiceError::SessionEnded { .. }) => context.group.linearize().await.and(Err(ended)),
        Err(error) => Err(error),
    }
}

/// Returns whether this server has been elected, and still has to migrate the metadata before it serves clients.
fn is_migrating(context: &Context) -> bool {
    let status = context.group.status();
    let is_elected = status.leader.as_ref().is_some_and(|leader| leader.node == status.member.node);
    is_elected && context.upgrade.lock().migration.is_some()
}

/// Returns whether the response to a request may be `Busy`. A batch waits for no exclusive lease.
fn may_park(message: &MetadataRequest) -> bool {
    match message {
        MetadataRequest::Query { .. } => true,
        MetadataRequest::Mutate { mutation, .. } => !matches!(mutation, Mutation::Batch { .. }),
        _ => false,
    }
}

async fn serve(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    (peer, grant): (&PeerIdentity, Grant),
    incoming: &Incoming,
    wait_limit: &WaitLimit,
    mut message: MetadataRequest,
) -> Result<MetadataReply, ServiceError> {
    let kind = match message {
        MetadataRequest::Query { .. } | MetadataRequest::QueryAt { .. } => "query",
        MetadataRequest::Mutate { .. } => "mutation",
        _ => "other",
    };
    metrics::counter!(CLIENT_REQUESTS, "kind" => kind).increment(1);
    checks::check(&message)?;
    let admission = scope::admit(context, leader, wait_limit, (&peer.name, grant), &mut message).await?;
    moved_directories::flush_holders(context, leader, wait_limit, &message).await?;
    let mut reply = answer(context, leader, (peer, grant), incoming, wait_limit, message).await?;
    if let MetadataReply::Answered { answer: Ok(QueryResult::Statfs(statfs)), .. } = &mut reply {
        (statfs.total_bytes, statfs.free_bytes) = crate::leader::space::for_clients(context, leader).await?;
        *statfs = reports::tightest(&*context.group.view(), grant.folder).map_err(broken)?.apply_to(*statfs);
    }
    scope::limit_reply(context, &admission, &mut reply)?;
    Ok(reply)
}

async fn answer(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    (peer, grant): (&PeerIdentity, Grant),
    incoming: &Incoming,
    wait_limit: &WaitLimit,
    message: MetadataRequest,
) -> Result<MetadataReply, ServiceError> {
    let request = incoming.request;
    let received = context.clock.monotonic();
    match message {
        MetadataRequest::OpenSession { client } => {
            let reply = sessions::open(context, leader, request, peer, client).await?;
            if let MetadataReply::Session { session, .. } = &reply {
                leader.access.record_address(*session, incoming.from);
            }
            Ok(reply)
        }
        MetadataRequest::KeepAlive { session, epoch, leases, reserve } => {
            leader.access.record_address(session, incoming.from);
            let reserve = checks::bounded(reserve);
            let sent = KeepAlive { session, epoch, leases, reserve, received };
            sessions::keep_alive(context, leader, wait_limit.deadline, sent).await
        }
        MetadataRequest::Wake { session, epoch, leases, reserve } => {
            leader.access.record_address(session, incoming.from);
            let sent = KeepAlive { session, epoch, leases, reserve: checks::bounded(reserve), received };
            sessions::wake(context, leader, wait_limit.deadline, sent).await
        }
        MetadataRequest::Idle { session, epoch, leases, number, program } => {
            let reply = sessions::idle(context, leader, (session, epoch), (leases, number)).await?;
            leader.access.record_address(session, incoming.from);
            leader.client_releases.learn(session, program);
            Ok(reply)
        }
        MetadataRequest::CloseSession { session, epoch } => {
            sessions::close(context, leader, request, session, epoch).await
        }
        MetadataRequest::Mutate { user, stamp, mutation, covered, taken_for } => {
            leader.sessions.renew_if_known(stamp.session, received);
            operation_log::observe_times(context, &mutation).await;
            // A lock request waits for its turn before the locks and the other waiters are examined.
            if matches!(mutation, Mutation::SetLock { .. }) {
                turns::wait(context, leader, wait_limit, stamp.session, &mutation).await?;
            }
            let mut mutation = leader.locks.enqueue(context, stamp.session, mutation)?;
            lock_releases::before_request(context, leader, wait_limit, stamp.session, &mut mutation).await?;
            let author = Author { certificate: peer.name.clone(), from: incoming.from, user };
            let sent = MutationRequest { author, stamp, mutation, suspended: covered, expected_dentries: taken_for };
            mutations::mutate(context, leader, request, wait_limit, sent).await
        }
        MetadataRequest::Query { session, query, lease } => {
            leader.sessions.renew_if_known(session, received);
            let sent = QueryRequest { session, query: &query, lease };
            if let Query::LockInTheWay { lock, .. } = &query {
                return Box::pin(lock_releases::test(context, leader, wait_limit, &sent, lock)).await;
            }
            queries::answer(context, leader, wait_limit, &sent).await
        }
        MetadataRequest::Reclaim { session, inodes } => {
            leader.sessions.renew_if_known(session, received);
            sessions::reclaim(context, leader, session, inodes).await
        }
        MetadataRequest::ReturnLeases { session, generation, number, inodes } => {
            leader.sessions.renew_if_known(session, received);
            checks::at_most("inodes", inodes.len(), tunables().leases_per_message)?;
            leader.leases.with(|table| table.return_leases(session, generation, number, &inodes));
            Ok(MetadataReply::Done)
        }
        MetadataRequest::PollEvents { session, wait_ms } => {
            let wait = poll_wait(incoming, wait_ms);
            events::poll(context, leader, (&peer.name, grant), session, wait).await.map(MetadataReply::Events)
        }
        MetadataRequest::Inspect { request: message, .. } => {
            let viewer = Viewer { certificate: Some(peer.name.clone()), grant };
            Box::pin(inspection::handle(context, leader, viewer, message)).await.map(MetadataReply::Inspect)
        }
        MetadataRequest::ReportLoad { session, entries } => {
            require_session(&*context.group.view(), session)?;
            metrics::counter!(LOAD_REPORTS).increment(1);
            if leader.load.covers(&peer.name, received) {
                leader.load.report(session, entries.into(), received);
            }
            Ok(MetadataReply::Done)
        }
        MetadataRequest::RecallsDone { session, recalls } => {
            recalls
                .into_iter()
                .for_each(|(ticket, open)| sessions::recall_done(context, leader, session, ticket, open));
            Ok(MetadataReply::Done)
        }
        MetadataRequest::AwaitLock { session, ticket, lock, wait_ms } => {
            leader.sessions.renew_if_known(session, received);
            lock_wait::wait(context, leader, (session, ticket), &lock, poll_wait(incoming, wait_ms)).await
        }
        MetadataRequest::LeaveLockQueue { session, ticket } => {
            leader.sessions.renew_if_known(session, received);
            leader.locks.leave(context, (session, ticket));
            Ok(MetadataReply::Done)
        }
        MetadataRequest::ReportDamage { damaged } => {
            repair::record_damage(context, request, damaged).await?;
            Ok(MetadataReply::Done)
        }
        MetadataRequest::Describe { session, program } => {
            leader.sessions.renew_if_known(session, received);
            leader.client_releases.learn(session, program);
            Ok(MetadataReply::Done)
        }
        MetadataRequest::Grant { .. } => {
            Ok(MetadataReply::Grant(KnownGrant { grant, is_subdirectory: grant.folder != InodeId::ROOT }))
        }
        MetadataRequest::PoolOf { inodes, .. } => {
            folder_replicas::pool_of(context, grant.folder, &inodes).map(MetadataReply::Pool)
        }
        MetadataRequest::Snapshots { session, directory, of_ancestors, name } => {
            snapshot_reads::list(context, leader.clone(), (session, grant), directory, of_ancestors, name).await
        }
        MetadataRequest::QueryAt { session, snapshot, query } => {
            snapshot_reads::query(context, leader.clone(), (session, grant), snapshot, query).await
        }
        MetadataRequest::SnapshotChanges { session, comparison, from } => {
            snapshot_reads::compare(context, leader.clone(), (session, grant), comparison, from).await
        }
        MetadataRequest::Locate { session, snapshot, top, inodes } => {
            snapshot_reads::locate(context, leader.clone(), (session, grant), (snapshot, top), inodes).await
        }
        MetadataRequest::Usage { session, inode } => {
            let usage = read_for(context, session, move |view| reports::of_inode(view, inode).map_err(broken)).await?;
            Ok(MetadataReply::Usage(usage.ok_or(FsError::Stale)))
        }
        MetadataRequest::Manage { request: message, .. } => {
            management::handle(context, leader, peer, incoming, message).await.map(MetadataReply::Managed)
        }
        MetadataRequest::SnapshotHolds { session, request: message } => {
            let reply = holds::serve(context, leader.clone(), request, (peer, session, grant), message).await;
            reply.map(MetadataReply::SnapshotHolds)
        }
        MetadataRequest::Gateway { request: message, .. } => {
            gateways::serve(context, peer, request, message).await.map(MetadataReply::Gateway)
        }
        MetadataRequest::Restore { session, request: message } => {
            restores::handle(context, (peer, grant), request, session, message).await.map(MetadataReply::Restore)
        }
        MetadataRequest::Trash { session, request: message } => {
            trash::serve(context, leader.clone(), (peer, grant), request, session, message)
                .await
                .map(MetadataReply::Trash)
        }
        MetadataRequest::ResumeSession { session, epoch } => {
            resumption::resume(context, leader, wait_limit, request, session, epoch).await
        }
        MetadataRequest::Holdings { session, after } => resumption::holdings(context, session, after).await,
        MetadataRequest::ReportLosses { session, report } => {
            loss_reports::record(context, leader, (peer, grant), session, report).await
        }
        MetadataRequest::SpaceReturns { .. } => {
            crate::leader::space::is_returning(context, leader).await.map(MetadataReply::SpaceReturns)
        }
        MetadataRequest::FileFates { session, top, inodes } => {
            loss_reports::fates(context, (session, grant), top, inodes).await
        }
        MetadataRequest::ReportStops { session, count, stops } => {
            loss_reports::record_stops(context, leader, session, count, stops)
        }
        MetadataRequest::ReportCondition { session, condition } => {
            require_session(&*context.group.view(), session)?;
            let (timeout, now) = (context.options.timings.chunk_timeout, context.clock.monotonic());
            leader.client_conditions.set(session, &condition, now);
            let mut down = condition.unreachable;
            down.retain(|node| leader.chunk_servers.is_down(*node, timeout, now));
            Ok(MetadataReply::ServersDown(down))
        }
        MetadataRequest::ReportSharedMapping { session, inode, top } => {
            loss_reports::record_mapping(context, leader, (peer, grant), session, (top, inode)).await
        }
        MetadataRequest::Table { .. } => Err(invalid("this request should have been handled at an earlier stage")),
        MetadataRequest::Discard { session, blocks } => {
            leader.sessions.renew_if_known(session, received);
            leader.collection.discard(blocks);
            Ok(MetadataReply::Done)
        }
    }
}

/// Returns the duration of a long poll.
fn poll_wait(incoming: &Incoming, wait_ms: u32) -> Duration {
    let longest = incoming.timeout.saturating_sub(POLL_MARGIN);
    Duration::from_millis(u64::from(wait_ms.min(MAX_POLL_MS))).min(longest)
}
