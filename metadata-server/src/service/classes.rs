//! Reports on storage classes and compression.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::ids::{DiskId, PoolId};
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::protocol::classes::{ClassReport, Compression, LabelReport, PoolReport, StoredData};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use futures::future::join_all;

use super::folder_replicas::paths_with_classes;
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::leader::replication::drain;
use crate::leader::replication::redundancy::Observation;
use crate::leader::replication::redundancy::stored_data::{assess, with_conversions};
use crate::namespace::{backups, cluster, waiting_blocks};
use crate::placement::PlacementDisk;

/// The maximum number of waiting blocks that a report examines. Each takes about ten lookups.
const COUNTED_MAX: usize = 20_000;
/// The time that a chunk server has to report what compression saves. `cairnctl status` waits for it.
const COMPRESSION_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the failures that the stored data tolerates. The default pool is named by its replication factor, because
/// the factor in the cluster's status may be another one.
pub(super) async fn stored_data(context: &Context, leader: &Leader) -> Result<StoredData, ServiceError> {
    let mut data = assess_pools(context, leader).await?;
    for stored in data.pools.iter_mut().filter(|stored| stored.pool == PoolId::DEFAULT) {
        stored.pool = PoolId::with_replicas(leader.cluster.replicas);
    }
    Ok(data)
}

async fn assess_pools(context: &Context, leader: &Leader) -> Result<StoredData, ServiceError> {
    let Observation { is_complete: have_reported, disk_view } =
        leader.replica_counter.observe(context, &leader.chunk_servers, context.clock.monotonic()).await?;
    let (view, disks) = (context.group.view(), drain::placement_disks(context, leader)?);
    let limit = tunables().counted_per_request;
    Ok(StoredData { have_reported, ..read_state(move || assess(&*view, &disk_view, &disks, limit)).await? })
}

/// Returns the classes of the directories, and the state of the pools and the labels.
pub(super) async fn report(context: &Context, leader: &Leader) -> Result<ClassReport, ServiceError> {
    let stored = assess_pools(context, leader).await?;
    let view = context.group.view();
    let (mut disks, default) = (drain::placement_disks(context, leader)?, leader.cluster.replicas);
    disks.retain(|disk| disk.gains);
    let labels = labels(leader, &disks);
    read_state(move || {
        let (waiting, is_complete) = waiting_blocks::bytes_by_pool(&*view, COUNTED_MAX)?;
        let tolerated = with_conversions(&*view, &stored.pools, default, COUNTED_MAX)?;
        let of_pool = |pool| PoolReport {
            pool,
            tolerated: tolerated.get(&pool).copied(),
            waiting_bytes: waiting.get(&pool).copied().unwrap_or(0),
        };
        let pools = [PoolId::DEFAULT].into_iter().chain(cluster::pools(&*view)?).map(of_pool).collect();
        let (directories, has_backups) = (paths_with_classes(&*view)?, !backups::all(&*view)?.is_empty());
        Ok(ClassReport { default, directories, pools, labels, is_complete, has_backups })
    })
    .await
}

fn labels(leader: &Leader, disks: &[PlacementDisk]) -> Vec<LabelReport> {
    let servers = leader.chunk_servers.servers();
    let of_label = |label| {
        let own = || disks.iter().filter(move |disk| disk.weight > 0 && disk.label == label);
        let ids: BTreeSet<DiskId> = own().map(|disk| disk.disk).collect();
        let spaces = || servers.iter().flat_map(|server| &server.last_space).filter(|(disk, _)| ids.contains(*disk));
        LabelReport {
            label,
            disks: ids.iter().copied().collect(),
            servers: own().map(|disk| disk.node).collect::<BTreeSet<_>>().len() as u32,
            capacity_bytes: spaces().map(|(_, last)| last.capacity_bytes).sum(),
            free_bytes: spaces().map(|(_, last)| last.free_bytes).sum(),
        }
    };
    DiskLabel::CHOICES
        .into_iter()
        .map(of_label)
        .filter(|report| report.label.is_none() || !report.disks.is_empty())
        .collect()
}

/// Returns what compression saves on the running servers. A partial sum would pass for the whole, so the result
/// covers no blocks if one of them does not answer.
pub(super) async fn compression(context: &Context, leader: &Leader) -> Compression {
    let (now, message) = (context.clock.monotonic(), typed!(ChunkRequest::Compression));
    let servers = leader.chunk_servers.servers();
    let up = servers.iter().filter(|server| server.silence(now) <= context.options.timings.chunk_timeout);
    let (pace, message) = (leader.chunk_servers.pace(), &message);
    let answers = join_all(up.map(|server| async move {
        pace.await_turn(server.record.node).await;
        ask(&*context.transport, server.record.address, COMPRESSION_TIMEOUT, message).await
    }));
    let answers: Result<Vec<_>, _> = answers.await.into_iter().collect();
    answers.unwrap_or_default().into_iter().fold(Compression::default(), |sum, one| Compression {
        stored_bytes: sum.stored_bytes + one.stored_bytes,
        saved_bytes: sum.saved_bytes + one.saved_bytes,
    })
}
