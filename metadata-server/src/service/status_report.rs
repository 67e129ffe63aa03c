//! Gathers the status and all its details for one response. A detail that fails, hangs or is too large costs only
//! itself.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::codec::decoded_size;
use cairn_proto::limits::MAX_HEADER_BYTES;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::{AdminRequest, ClusterStatus, LocalStatus};
use cairn_proto::protocol::status_report::{Details, MissingPart};
use cairn_proto::typed;
use futures::future::{BoxFuture, join_all};
use serde::Serialize;

use super::{block_report, classes, identities, loss_reports, status, waiting_work};
use crate::errors::internal;
use crate::leader::cluster::{maintenance, members};
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::leader::replication::{availability, drain, early_repair};
use crate::leader::snapshots::health;
use crate::leader::space;
use crate::namespace::usage::reports;
use crate::namespace::{catalog, snapshots, trash};

/// How long another member may take to report on itself.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);
/// The part of a message that is kept for the list of the missing parts.
const RESERVED_BYTES: usize = 256 << 10;

/// Returns the status and its details. All parts run concurrently, so they wait for the heartbeats only once.
pub(super) async fn gather(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    timeout: Duration,
) -> Result<(ClusterStatus, Details), ServiceError> {
    let (now, chunk_timeout) = (context.clock.monotonic(), context.options.timings.chunk_timeout);
    macro_rules! report {
        ($($name:ident: $part:expr,)+) => {{
            let parts = async { Ok(tokio::join!($(within(timeout, Box::pin(async { $part }))),+)) };
            let (status, ($($name),+)) = tokio::try_join!(status::cluster_status(context, leader), parts)?;
            let taken = RESERVED_BYTES + decoded_size(&status).map_err(internal)?;
            let mut message = Message { free_bytes: MAX_HEADER_BYTES.saturating_sub(taken), missing: Vec::new() };
            Ok((status, Details { $($name: message.add(stringify!($name), $name),)+ missing: message.missing }))
        }};
    }
    macro_rules! read {
        ($read:expr) => {{
            let view = context.group.view();
            read_state(move || $read(&*view)).await
        }};
    }
    // The lists that grow with the clients come last, so that they cannot displace the rest.
    report! {
        redundancy: Ok(leader.replica_counter.count_now(context, &leader.chunk_servers).await?.result),
        availability: availability::report(context, leader, &[]).await,
        stored_data: classes::stored_data(context, leader).await,
        repair: early_repair::outlook(context, leader).await,
        account: space::report(context, leader).await,
        space: block_report::space(context, leader),
        metadata_space: Ok(leader.metadata_space.status(context)),
        compression: Ok(classes::compression(context, leader).await),
        slow_disks: Ok(leader.chunk_servers.slow_disks(chunk_timeout, now)),
        progress: Ok(context.group.members_progress().await),
        locals: Ok(locals(context).await),
        weights: drain::list(context, leader).await,
        access: identities::status(context).await,
        refused: Ok(leader.refused.list(now)),
        maintenance: maintenance::list(context, leader).await,
        waiting_work: Ok(waiting_work::list(context, leader)),
        failing_workers: Ok(leader.workers.failing(now)),
        snapshots: read!(snapshots::catalog::summary),
        snapshot_health: health::report(context, leader).await,
        quotas: read!(reports::summary),
        trash: {
            let (view, time) = (context.group.view(), context.group.clock().now());
            read_state(move || trash::summary(&*view, time)).await
        },
        trash_browse: read!(trash::is_browsable),
        trash_risk: Ok(leader.trash_risk.lock().clone()),
        catalog: read!(catalog::summary),
        certificates: status::certificates(context, leader).await,
        conditions: Ok(leader.client_conditions.list(&leader.chunk_servers.running(chunk_timeout, now), now)),
        members: members::list(context, leader).await,
        shared_mappings: Ok(leader.shared_mappings.list(now)),
        losses: Ok(leader.losses.list(now)),
        stopped: loss_reports::stopped_mounts(context, leader),
    }
}

/// Returns a part, or the reason why it is unknown.
async fn within<T>(timeout: Duration, part: BoxFuture<'_, Result<T, ServiceError>>) -> Result<T, String> {
    let found = tokio::time::timeout(timeout, part).await.map_err(|_| format!("it took longer than {timeout:?}"))?;
    found.map_err(|error| error.to_string())
}

/// Returns what this server and the other members that respond report about themselves.
async fn locals(context: &Context) -> Vec<LocalStatus> {
    let (group, request) = (context.group.status(), typed!(AdminRequest::Local));
    let others = group.members.iter().filter(|other| other.member.node != group.member.node && group.hears(other));
    let asked = others.map(|other| ask(&*context.transport, other.member.address, MEMBER_TIMEOUT, &request));
    join_all(asked).await.into_iter().flatten().chain([status::local(context)]).collect()
}

/// The room that remains in the response, and the parts that are not in it.
struct Message {
    free_bytes: usize,
    missing: Vec<MissingPart>,
}

impl Message {
    fn add<T: Serialize>(&mut self, name: &str, part: Result<T, String>) -> Option<T> {
        let fitting = part.and_then(|part| {
            let size = decoded_size(&part).map_err(|error| error.to_string())?;
            self.free_bytes = self.free_bytes.checked_sub(size).ok_or("it is too large for the response")?;
            Ok(part)
        });
        fitting.map_err(|reason| self.missing.push(MissingPart { name: name.to_owned(), reason })).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_part_that_fails_hangs_or_does_not_fit_is_missing() {
        let (timeout, mut message) = (Duration::from_secs(1), Message { free_bytes: 8, missing: Vec::new() });
        let failed = within::<u8>(timeout, Box::pin(async { Err(internal("an I/O error")) })).await;
        let hung = within::<u8>(timeout, Box::pin(std::future::pending())).await;
        assert_eq!((message.add("failed", failed), message.add("hung", hung)), (None, None));
        assert_eq!(message.add("large", Ok([0_u8; 9])), None);
        assert_eq!((message.add("fits", Ok(7_u64)), message.add("late", Ok(7_u8))), (Some(7), None));
        let names = Vec::from_iter(message.missing.iter().map(|part| &part.name));
        assert_eq!(names, ["failed", "hung", "large", "late"]);
        assert!(message.missing[0].reason.contains("an I/O error") && message.missing[1].reason.ends_with("1s"));
    }
}
