//! Labels disks, and reports on storage classes and compression.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::ids::{DiskId, PartitionId, PoolId, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::protocol::classes::{ClassReport, Compression, LabelReport, PoolReport};
use cairn_proto::typed;
use futures::future::join_all;

use super::folder_replicas::paths_with_classes;
use crate::errors::invalid;
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::leader::replication::drain;
use crate::namespace::command::Action;
use crate::namespace::feature_level::Feature;
use crate::namespace::{backups, cluster, waiting_blocks};
use crate::placement::PlacementDisk;

/// The maximum number of waiting blocks that a report examines. Each takes about ten lookups.
const COUNTED_MAX: usize = 20_000;
/// The time that a chunk server has to report what compression saves. `cairnctl status` waits for it.
const COMPRESSION_TIMEOUT: Duration = Duration::from_millis(500);

/// Sets or removes the label of disks.
pub(super) async fn label_disks(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    (disks, label): (Vec<DiskId>, Option<DiskLabel>),
) -> Result<(), ServiceError> {
    context.require(Feature::StorageClasses)?;
    if let Some(disk) = disks.iter().find(|disk| leader.chunk_servers.address_of(**disk).is_none()) {
        return Err(invalid(format!("no chunk server has disk {disk}; `cairnctl status --json` lists the disks")));
    }
    context.group.propose(request, Action::LabelDisks { disks, label }).await?;
    leader.reload_chunk_servers(context)
}

/// Returns the classes of the directories, and the state of the pools and the labels.
pub(super) async fn report(context: &Context, leader: &Leader) -> Result<ClassReport, ServiceError> {
    let (view, table) = (context.fresh_view().await?, context.partition_table()?);
    let (mut disks, default) = (drain::placement_disks(context, leader)?, leader.cluster.replicas);
    disks.retain(|disk| disk.gains);
    let labels = labels(leader, &disks);
    read_state(move || {
        let (waiting, is_complete) = waiting_blocks::bytes_by_pool(&*view, COUNTED_MAX)?;
        let of_pool = |pool| PoolReport {
            pool,
            tolerated: tolerated(&table, pool, &disks),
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
        let reports = || servers.iter().flat_map(|server| &server.reports).filter(|report| ids.contains(&report.disk));
        LabelReport {
            label,
            disks: ids.iter().copied().collect(),
            servers: own().map(|disk| disk.node).collect::<BTreeSet<_>>().len() as u32,
            capacity_bytes: reports().map(|report| report.capacity_bytes).sum(),
            free_bytes: reports().map(|report| report.free_bytes).sum(),
        }
    };
    DiskLabel::CHOICES
        .into_iter()
        .map(of_label)
        .filter(|report| report.label.is_none() || !report.disks.is_empty())
        .collect()
}

/// Returns how many servers and how many failure domains may fail in the worst partition of a pool, if only the
/// `working` disks count.
fn tolerated(table: &PartitionTable, pool: PoolId, working: &[PlacementDisk]) -> Option<(u8, u8)> {
    let working: BTreeMap<DiskId, &PlacementDisk> = working.iter().map(|disk| (disk.disk, disk)).collect();
    let needed = pool.code().map_or(1, |code| usize::from(code.data()));
    let of_partition = |number| {
        let owners = PartitionId(number).parts().flat_map(|part| &table.row(part).current);
        let owners = || owners.clone().filter_map(|disk| working.get(disk));
        (
            spare_groups(owners().map(|disk| disk.node), needed),
            spare_groups(owners().map(|disk| &disk.failure_domain), needed),
        )
    };
    let all = pool.partitions(table.rows.len() as u32).filter(|_| table.contains(pool)).map(of_partition);
    all.reduce(|worst, next| (worst.0.min(next.0), worst.1.min(next.1)))
}

/// Given the group of each replica or shard, returns how many of the largest groups can fail while `needed` remain.
fn spare_groups<G: Ord>(groups: impl Iterator<Item = G>, needed: usize) -> u8 {
    let mut sizes = BTreeMap::<G, usize>::new();
    groups.for_each(|group| *sizes.entry(group).or_default() += 1);
    let mut sizes: Vec<usize> = sizes.into_values().collect();
    sizes.sort_unstable();
    (1..sizes.len()).filter(|left| sizes[..*left].iter().sum::<usize>() >= needed).count() as u8
}

/// Returns what compression saves on the servers that respond.
pub(super) async fn compression(context: &Context, leader: &Leader) -> Compression {
    let (now, message) = (context.clock.monotonic(), typed!(ChunkRequest::Compression));
    let servers = leader.chunk_servers.servers();
    let up = servers.iter().filter(|server| server.silence(now) <= context.options.timings.chunk_timeout);
    let (pace, message) = (leader.chunk_servers.pace(), &message);
    let answers = join_all(up.map(|server| async move {
        pace.await_turn(server.record.node).await;
        ask(&*context.transport, server.record.address, COMPRESSION_TIMEOUT, message).await
    }));
    answers.await.into_iter().flatten().fold(Compression::default(), |sum, one| Compression {
        stored_bytes: sum.stored_bytes + one.stored_bytes,
        saved_bytes: sum.saved_bytes + one.saved_bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_may_fail_only_if_enough_shards_remain_without_the_largest() {
        let spare = |groups: &str, needed| spare_groups(groups.chars(), needed);
        assert_eq!(
            ["abcdef", "aabbcc", "aaabcd", "aabcde", "abcde", "abc"].map(|groups| spare(groups, 4)),
            [2, 1, 0, 1, 1, 0]
        );
        assert_eq!(["abc", "aab", "aaa", ""].map(|groups| spare(groups, 1)), [2, 1, 0, 0]);
    }
}
