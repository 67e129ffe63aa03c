//! Sets the weights of chunk servers and disks, and removes drained servers. The leader rejects requests that would
//! lose replicas or could never complete.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_proto::ids::{DiskId, DiskUuid, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::weights::{FULL_WEIGHT, Weighed, WeightStatus};

use super::chunk_server_registry::Server;
use super::redundancy::POLL_INTERVAL;
use crate::errors::{invalid, unavailable};
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::feature_level::Feature;
use crate::namespace::{cluster, weights};
use crate::placement::{PlacementDisk, may_drain};

/// The maximum number of times that a removal counts the replicas again because a server has not reported. Each
/// attempt takes up to a second.
const MAX_COUNT_ATTEMPTS: usize = 10;
/// When a disk receives data from a drained disk, at least 1/`SPARE_PART` of the receiving disk's free space must
/// remain unused.
const SPARE_PART: u64 = 10;

/// Sets the weight of servers or disks, which is the percentage of their capacity that placement uses. A weight of 0
/// moves their data to other disks.
pub(crate) async fn set_weight(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    of: Vec<Weighed>,
    percent: u32,
) -> Result<(), ServiceError> {
    context.require(Feature::Weights)?;
    if percent > FULL_WEIGHT {
        return Err(invalid(format!("the weight cannot exceed the full capacity, but {percent}% was given")));
    }
    if percent == 0 {
        until_reported(context, leader).await?;
    }
    let servers = leader.chunk_servers.servers();
    let disks: Vec<BTreeSet<DiskId>> = of.iter().map(|of| disks_of(&servers, of)).collect::<Result<_, _>>()?;
    let table = context.partition_table()?;
    if percent == 0 {
        let drained = disks.iter().flatten().copied().collect();
        check_others(leader, table.most_servers(), &placement_disks(context, leader)?, &servers, &drained)
            .map_err(invalid)?;
    }
    for (of, disks) in of.into_iter().zip(disks) {
        let partitions = partitions_of(&table, &disks);
        context.group.propose(request, Action::SetWeight { of, percent, partitions }).await?;
    }
    leader.reload_chunk_servers(context)
}

/// Waits until a new leader knows which chunk servers are running. Fails if it has lost its leadership by then.
async fn until_reported(context: &Context, leader: &Leader) -> Result<(), ServiceError> {
    let (timeout, now) = (context.options.timings.chunk_timeout, || context.clock.monotonic());
    let deadline = now() + timeout;
    while now() < deadline && leader.chunk_servers.is_learning(timeout, |_| true, now()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    context.group.linearize().await?;
    Ok(())
}

/// Returns the servers and disks that have a reduced weight.
pub(crate) async fn list(context: &Context, leader: &Leader) -> Result<Vec<WeightStatus>, ServiceError> {
    let known = weights::weights(&*context.fresh_view().await?).map_err(broken)?;
    if known.is_empty() {
        return Ok(Vec::new());
    }
    let (table, servers) = (context.partition_table()?, leader.chunk_servers.servers());
    let waits_for = waits_for(context, leader, &table)?;
    let status = known.into_iter().map(|(of, percent, partitions_before)| {
        let disks = disks_of(&servers, &of).unwrap_or_default();
        let partitions = partitions_of(&table, &disks);
        let has = |server: &&Server| server.record.disks.iter().any(|(disk, _, _)| disks.contains(disk));
        let server = match &of {
            Weighed::Server(name) => Some(name.clone()),
            Weighed::Disk(_) => servers.iter().find(has).map(|server| server.record.name.clone()),
        };
        let waits_for = waits_for.clone().filter(|_| percent == 0 && partitions > 0);
        WeightStatus { of, server, percent, partitions_before, partitions, waits_for }
    });
    Ok(status.collect())
}

/// Permanently removes a drained server from the cluster.
pub(crate) async fn remove(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    name: String,
) -> Result<(), ServiceError> {
    context.require(Feature::Weights)?;
    let of = Weighed::Server(name.clone());
    disks_of(&leader.chunk_servers.servers(), &of)?;
    if weights::weight_of(&*context.fresh_view().await?, &of).map_err(broken)? > 0 {
        let reason = format!("the chunk server has not been drained; run `cairnctl node drain --wait {name}` first");
        return Err(invalid(reason));
    }
    let counted = check_copies(context, leader, &name).await?;
    // The lock prevents the server's disks from being added to the partition table during the removal.
    let _unchanged = leader.table_changes.lock().await;
    let lives: Vec<_> = {
        let view = context.fresh_view().await?;
        cluster::chunk_servers(&*view).map_err(broken)?.into_iter().filter(|life| life.name == name).collect()
    };
    let table = context.partition_table()?;
    let disks = lives.iter().flat_map(|life| &life.disks).map(|(disk, _, _)| *disk).collect();
    // Check the table that the replica count used, as well as the current table. If a move has finished since the
    // count, the count still included replicas on this server.
    let partitions = partitions_of(&table, &disks).max(partitions_of(&counted, &disks));
    if partitions > 0 {
        return Err(invalid(format!(
            "{partitions} of {} partitions have not moved to other disks yet; wait until `cairnctl status` shows \
             that the drain is complete",
            table.all_rows().count()
        )));
    }
    let nodes = lives.iter().map(|life| life.node).collect();
    match context.group.propose(request, Action::RemoveChunkServer { base: table.epoch, name, nodes }).await? {
        Outcome::TableInstalled { installed: true, .. } => leader.reload_chunk_servers(context),
        Outcome::TableInstalled { installed: false, .. } => {
            Err(unavailable("the partition table has just changed; try again"))
        }
        other => Err(unexpected(&other)),
    }
}

/// Returns an error if the cluster still needs this disk of the server.
pub(crate) async fn check_disk_removal(
    context: &Context,
    leader: &Leader,
    server: &str,
    uuid: DiskUuid,
) -> Result<(), ServiceError> {
    let lives = cluster::chunk_servers(&*context.fresh_view().await?).map_err(broken)?;
    let known =
        lives.into_iter().filter(|life| life.name == server).flat_map(|life| life.disks).find(|disk| disk.1 == uuid);
    let Some((disk, _, _)) = known else {
        return Err(invalid(format!(
            "{server} has not reported this disk to the cluster; start the server with the disk first"
        )));
    };
    let partitions = partitions_of(&*context.partition_table()?, &BTreeSet::from([disk]));
    if partitions > 0 || !leader.chunk_servers.drained_disks().contains(&disk) {
        let reason = format!(
            "the disk has not been drained; run `cairnctl disk drain --wait {disk}` first, on the administrator's machine"
        );
        return Err(invalid(reason));
    }
    check_copies(context, leader, &format!("disk {disk}")).await.map(drop)
}

fn disks_of(servers: &[Server], of: &Weighed) -> Result<BTreeSet<DiskId>, ServiceError> {
    let disks = |server: &Server| server.record.disks.iter().map(|(disk, _, _)| *disk).collect::<BTreeSet<_>>();
    match of {
        Weighed::Server(name) => {
            let known = || servers.iter().map(|server| server.record.name.as_str()).collect::<Vec<_>>().join(", ");
            let server = servers.iter().find(|server| server.record.name == *name);
            server
                .map(disks)
                .ok_or_else(|| invalid(format!("there is no chunk server {name}; the chunk servers are: {}", known())))
        }
        Weighed::Disk(disk) => match servers.iter().any(|server| disks(server).contains(disk)) {
            true => Ok(BTreeSet::from([*disk])),
            false => Err(invalid(format!("no chunk server has disk {disk}"))),
        },
    }
}

/// Returns the number of partitions that have a current or next owner among the disks.
fn partitions_of(table: &PartitionTable, disks: &BTreeSet<DiskId>) -> u32 {
    table.all_rows().filter(|row| disks.iter().any(|disk| row.owns(*disk))).count() as u32
}

pub(crate) fn placement_disks(context: &Context, leader: &Leader) -> Result<Vec<PlacementDisk>, ServiceError> {
    let (table, timings) = (context.partition_table()?, &context.options.timings);
    let (is_in_table, now) = (|disk| table.disks.contains_key(&disk), context.clock.monotonic());
    let replicas = leader.cluster.replicas;
    Ok(leader.chunk_servers.placement_disks(replicas, timings.chunk_timeout, timings.chunk_lost, is_in_table, now))
}

/// Returns an error if the other disks cannot currently take over the data of the `drained` disks.
fn check_others(
    leader: &Leader,
    replicas: u8,
    disks: &[PlacementDisk],
    servers: &[Server],
    drained: &BTreeSet<DiskId>,
) -> Result<(), String> {
    let is_drained = |disk: &PlacementDisk| disk.weight == 0 || drained.contains(&disk.disk);
    // An unresponsive disk may never return, so it does not count as a destination for the data.
    let present = disks.iter().filter(|disk| disk.gains || is_drained(disk));
    let then: Vec<PlacementDisk> = present
        .map(|disk| PlacementDisk { weight: if is_drained(disk) { 0 } else { disk.weight }, ..disk.clone() })
        .collect();
    let others: Vec<&PlacementDisk> = then.iter().filter(|disk| disk.weight > 0).collect();
    if !may_drain(&then, replicas) {
        let left = others.iter().map(|disk| disk.node).collect::<BTreeSet<_>>().len();
        let directories = if replicas > leader.cluster.replicas {
            ", or choose a smaller class with `cairnctl class set` or `cairnctl replicas`"
        } else {
            ""
        };
        return Err(format!(
            "only {left} other chunk servers would accept data, but each of the {replicas} replicas or shards of a \
             block needs its own server; add a chunk server first, or start a server that is down{directories}"
        ));
    }
    let space = leader.collection.space();
    let comes: u64 = space.iter().filter(|disk| drained.contains(&disk.disk)).map(|disk| disk.live_bytes).sum();
    let weight: u128 = others.iter().map(|disk| u128::from(disk.weight)).sum();
    for other in others {
        let share = (u128::from(comes) * u128::from(other.weight) / weight.max(1)) as u64;
        let server = servers.iter().find(|server| server.record.node == other.node);
        let report = server.and_then(|server| server.reports.iter().find(|report| report.disk == other.disk));
        if let Some((server, report)) = server.zip(report)
            && share > report.free_bytes - report.free_bytes / SPARE_PART
        {
            return Err(format!(
                "about {} MiB would move to disk {} of {}, which has only {} MiB free; add disks or chunk servers, \
                 or delete files first",
                share >> 20,
                other.disk,
                server.record.name,
                report.free_bytes >> 20
            ));
        }
    }
    Ok(())
}

/// Returns the reason why data cannot currently move away from drained disks, if there is one.
fn waits_for(context: &Context, leader: &Leader, table: &PartitionTable) -> Result<Option<String>, ServiceError> {
    if !may_drain(&placement_disks(context, leader)?, table.most_servers()) {
        let reason = "too few other chunk servers remain to store all replicas; add a chunk server, or start a server \
             that is down";
        return Ok(Some(reason.to_owned()));
    }
    if leader.reserve.status().full {
        return Ok(Some("the disks are full; delete files, or add disks or chunk servers".to_owned()));
    }
    let live = leader.chunk_servers.live_disks(context.options.timings.chunk_timeout, context.clock.monotonic());
    let drained = leader.chunk_servers.drained_disks();
    let leaving = table.all_rows().filter(|row| drained.iter().any(|disk| row.owns(*disk)));
    let silent = leaving.flat_map(|row| &row.next).find(|disk| !live.contains(disk));
    let location = silent.and_then(|disk| table.disks.get(disk));
    Ok(location.map(|at| {
        format!(
            "{}, which is to receive the data, is down; start it, or see `cairnctl status` for when other \
             servers will replace it",
            at.name
        )
    }))
}

/// Returns an error unless the other servers have every replica of every block. Without this check, the removal of a
/// server or disk could take away the last replica of a block. Returns the table that the count was based on.
async fn check_copies(context: &Context, leader: &Leader, name: &str) -> Result<Arc<PartitionTable>, ServiceError> {
    let mut count = leader.replica_counter.count_now(context, &leader.chunk_servers).await?;
    for _ in 0..MAX_COUNT_ATTEMPTS {
        if count.have_reported {
            break;
        }
        count = leader.replica_counter.count_now(context, &leader.chunk_servers).await?;
    }
    let copies = &count.result;
    let lost = copies.blocks_by_copies.first().copied().unwrap_or(0);
    let few: u64 = copies.blocks_by_copies.iter().sum();
    if !count.have_reported || !copies.is_complete && few == 0 {
        return Err(unavailable("the leader is still counting the replicas of blocks; try again later"));
    }
    if lost > 0 {
        return Err(invalid(format!(
            "{lost} blocks have no replica on the other servers. If {name} has replicas of them, they will be copied \
             from there. If it is permanently lost, restore or delete the files that `cairnctl fsck` lists"
        )));
    }
    if few > 0 {
        return Err(invalid(format!(
            "{few} blocks have too few replicas, and {name} may be needed to repair them; wait until `cairnctl \
             status` shows that every block is fully replicated"
        )));
    }
    Ok(count.tally.table().clone())
}
