//! The state of the cluster, for `cairnctl status`.

use std::time::Duration;

use cairn_net::identity::KnownCertificates;
use cairn_net::transport;
use cairn_proto::clock::Clock;
use cairn_proto::ids::TableEpoch;
use cairn_proto::protocol::admin::{
    AdminRequest, ChunkStatus, ClusterStatus, LocalStatus, MetadataStatus, NodeState, SessionStatus,
};
use cairn_proto::protocol::certificates::CertificateStatus;
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::typed;
use futures::future::join_all;

use crate::errors::internal;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::replication::chunk_server_registry::Server;
use crate::namespace::cluster::{self, SessionRecord};
use crate::raft::{GroupStatus, MemberRole, MemberStatus, MetadataGroup};

/// The timeout for querying a member's clock.
const CLOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the status of the whole cluster, as the leader knows it.
pub(super) async fn cluster_status(context: &Context, leader: &Leader) -> Result<ClusterStatus, ServiceError> {
    context.group.linearize().await?;
    let group = context.group.status();
    let members = group.members.iter().map(|member| metadata_status(context, member, &group));
    let count = leader.replica_counter.count_now(context, &leader.chunk_servers);
    let (metadata, count) = tokio::join!(join_all(members), count);
    let redundancy = count?.result;
    let now = context.clock.monotonic();
    let view = context.group.view();
    let record = cluster::cluster(&*view).map_err(broken)?.unwrap_or_else(|| leader.cluster.clone());
    let table = context.table.table(&*view).map_err(broken)?;
    let counted = context.group.view();
    let with_open_files = move || {
        let count = |record: SessionRecord| Ok((cluster::open_files(&*counted, record.session)?, record));
        cluster::sessions(&*counted)?.into_iter().map(count).collect::<Result<Vec<_>, _>>()
    };
    let session_status = |(open_files, SessionRecord { session, client, .. })| {
        let silent_ms = leader.sessions.silence(session, now).map(|silence| silence.as_millis() as u64);
        let blocking = leader.leases.with(|table| table.blocking_since(session)).map(|since| now.saturating_sub(since));
        let blocking = blocking.filter(|time| *time > context.options.timings.lease_timeout());
        SessionStatus {
            session,
            open_files,
            client,
            silent_ms,
            blocking_ms: blocking.map(|time| time.as_millis() as u64),
        }
    };
    let sessions = read_state(with_open_files).await?.into_iter().map(session_status).collect();
    let timeout = context.options.timings.chunk_timeout;
    Ok(ClusterStatus {
        cluster: record.cluster,
        leader: group.member.node,
        term: group.term,
        applied_index: group.applied_index,
        metadata,
        chunk: leader.chunk_servers.servers().into_iter().map(|server| chunk_status(server, timeout, now)).collect(),
        // The first table arrives in several commands, and each of them increases the epoch.
        table: if table.rows.is_empty() { TableEpoch(0) } else { table.epoch },
        replicas: table.replicas_of(table.fallback_pool()),
        moving_partitions: table.all_rows().filter(|row| !row.next.is_empty()).count() as u64,
        under_replicated_blocks: redundancy.under_replicated(),
        sessions,
        write_reserve: leader.reserve.status(),
        feature_level: record.feature_level,
    })
}

/// Returns the expiry times of the certificates that this server knows.
pub(super) async fn certificates(context: &Context, leader: &Leader) -> Result<Vec<CertificateStatus>, ServiceError> {
    let Some(known) = context.certificates.get().cloned() else { return Ok(Vec::new()) };
    let group = context.group.status();
    let metadata = group.members.into_iter().map(|member| (Role::Metadata, member.member.name));
    let chunk = leader.chunk_servers.servers().into_iter().map(|server| (Role::Chunk, server.record.name));
    let (servers, now_s) = (metadata.chain(chunk).collect(), context.clock.wall().seconds);
    // The report examines the certificate of every client.
    cairn_runtime::blocking::run(move || known.report(&servers, now_s)).await.map_err(internal)
}

/// Returns the status of this server, whether or not it is the leader.
pub(super) fn local(context: &Context) -> LocalStatus {
    LocalStatus {
        refused_peers: context.certificates.get().map(KnownCertificates::refused_peers).unwrap_or_default(),
        upgrade: context.upgrade.lock().clone(),
        ..of_member(&context.group, &*context.clock)
    }
}

/// Returns the part of a server's status that its member of the Raft group knows.
pub(super) fn of_member(group: &MetadataGroup, clock: &dyn Clock) -> LocalStatus {
    let group = group.status();
    LocalStatus {
        member: group.member,
        leader: group.leader.map(|leader| leader.node),
        term: group.term,
        applied_index: group.applied_index,
        wall_nanos: clock.wall().as_nanos().clamp(i64::MIN.into(), i64::MAX.into()) as i64,
        refused_peers: Vec::new(),
        upgrade: Default::default(),
    }
}

async fn metadata_status(context: &Context, member: &MemberStatus, group: &GroupStatus) -> MetadataStatus {
    let (itself, answers) = (member.member.node == group.member.node, group.hears(member));
    let skew = match (itself, answers) {
        (true, _) => Some(0),
        (false, true) => clock_skew_ms(context, member).await,
        (false, false) => None,
    };
    let state = match (answers, member.role) {
        (false, _) => NodeState::Down,
        (true, MemberRole::Learner) => NodeState::Learner,
        (true, MemberRole::Voter) => NodeState::Up,
    };
    let lag_entries = if itself { Some(0) } else { member.lag_entries };
    MetadataStatus { member: member.member.clone(), state, lag_entries, clock_skew_ms: skew }
}

/// Returns how far the member's wall clock is ahead of this server's clock. The measurement error is at most half the
/// round-trip time.
async fn clock_skew_ms(context: &Context, member: &MemberStatus) -> Option<i64> {
    let (sent_at, wall) = (context.clock.monotonic(), context.clock.wall().as_nanos());
    let message = typed!(AdminRequest::Local);
    let status = transport::ask(&*context.transport, member.member.address, CLOCK_TIMEOUT, &message).await.ok()?;
    let took = context.clock.monotonic().saturating_sub(sent_at).as_nanos() as i128;
    Some(((i128::from(status.wall_nanos) - wall - took / 2) / 1_000_000) as i64)
}

fn chunk_status(server: Server, timeout: Duration, now: Duration) -> ChunkStatus {
    // A disk that is missing from the reports is still being opened, or has stalled.
    let damaged = server.reports.len() < server.record.disks.len()
        || server.reports.iter().any(|disk| disk.failure.is_some() || disk.damaged_blocks > 0);
    let state = match server.seen {
        Some(_) if server.silence(now) <= timeout && damaged => NodeState::Degraded,
        Some(_) if server.silence(now) <= timeout => NodeState::Up,
        _ => NodeState::Down,
    };
    let silent_ms = server.seen.map(|_| server.silence(now).as_millis() as u64);
    ChunkStatus {
        node: server.record.node,
        name: server.record.name,
        address: server.record.address,
        failure_domain: server.record.failure_domain,
        state,
        silent_ms,
        disks: server.reports,
    }
}
