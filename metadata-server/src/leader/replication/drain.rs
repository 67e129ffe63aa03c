//! Sets the weights of chunk servers and disks, and removes drained servers. The leader rejects requests that would
//! lose replicas or could never complete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_proto::ids::{DiskId, DiskUuid, PartitionId, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::weights::{FULL_WEIGHT, Weighed, WeightStatus};

use super::chunk_server_registry::Server;
use super::pool_use::PoolUse;
pub(crate) use super::rebalance::placement_disks;
use crate::errors::{invalid, unavailable};
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::leadership::Leader;
use crate::leader::planner;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::{cluster, weights};
use crate::placement::{PlacementDisk, may_drain};

/// The maximum number of times that a removal counts the replicas again because a server has not reported. Each
/// attempt takes up to a second.
const MAX_COUNT_ATTEMPTS: usize = 10;

/// Sets the weight of servers or disks, which is the percentage of their capacity that placement uses. A weight of 0
/// moves their data to other disks.
pub(crate) async fn set_weight(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    of: Vec<Weighed>,
    percent: u32,
) -> Result<(), ServiceError> {
    let actions = weight_actions(context, leader, of, percent).await?;
    planner::carry_out(context, leader, request, actions).await
}

/// Returns the actions that set a weight, or an error if too few servers would remain.
pub(crate) async fn weight_actions(
    context: &Context,
    leader: &Leader,
    of: Vec<Weighed>,
    percent: u32,
) -> Result<Vec<Action>, ServiceError> {
    if percent > FULL_WEIGHT {
        return Err(invalid(format!("the weight cannot exceed the full capacity, but {percent}% was given")));
    }
    planner::until_reported(context, leader).await?;
    let servers = leader.chunk_servers.servers();
    let disks: Vec<BTreeSet<DiskId>> = of.iter().map(|of| disks_of(&servers, of)).collect::<Result<_, _>>()?;
    let table = context.partition_table()?;
    if percent == 0 {
        let pools = PoolUse::now(context).await?;
        check_servers(&table, &pools, placement_disks(context, leader)?, &disks.iter().flatten().copied().collect())?;
    }
    let action = |(of, disks)| Action::SetWeight { of, percent, partitions: partitions_of(&table, &disks) };
    Ok(of.into_iter().zip(disks).map(action).collect())
}

/// Returns the servers and disks that have a reduced weight.
pub(crate) async fn list(context: &Context, leader: &Leader) -> Result<Vec<WeightStatus>, ServiceError> {
    let known = weights::weights(&*context.fresh_view().await?).map_err(broken)?;
    if known.is_empty() {
        return Ok(Vec::new());
    }
    let pools = PoolUse::now(context).await?;
    let (table, servers) = (context.partition_table()?, leader.chunk_servers.servers());
    let (placed, full) = (placement_disks(context, leader)?, leader.headroom(context).exhausted());
    let obstacles = obstacles(&servers, &placed, &full);
    let status = known.into_iter().map(|(of, percent, partitions_before)| {
        let disks = disks_of(&servers, &of).unwrap_or_default();
        let partitions = partitions_of(&table, &disks);
        let has = |server: &&Server| server.record.disks.iter().any(|(disk, _, _)| disks.contains(disk));
        let server = match &of {
            Weighed::Server(name) => Some(name.clone()),
            Weighed::Disk(_) => servers.iter().find(has).map(|server| server.record.name.clone()),
        };
        let waits_for = match percent == 0 && partitions > 0 {
            true => server_shortage(&table, &pools, &placed, &disks)
                .or_else(|| missing_source(&table, &pools, &placed, &disks))
                .or_else(|| waits_for(&table, &disks, &obstacles)),
            false => None,
        };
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

/// Returns an error if too few servers could currently take over the data of the `drained` disks.
fn check_servers(
    table: &PartitionTable,
    pools: &PoolUse,
    mut disks: Vec<PlacementDisk>,
    drained: &BTreeSet<DiskId>,
) -> Result<(), ServiceError> {
    disks.iter_mut().filter(|disk| drained.contains(&disk.disk)).for_each(|disk| disk.weight = 0);
    server_shortage(table, pools, &disks, drained).map_or(Ok(()), |reason| Err(invalid(reason)))
}

/// Returns the cause and the remedy if placement needs the `drained` disks, which have weight zero.
fn server_shortage(
    table: &PartitionTable,
    pools: &PoolUse,
    disks: &[PlacementDisk],
    drained: &BTreeSet<DiskId>,
) -> Option<String> {
    // An unresponsive disk may never return, so it does not count as a destination for the data.
    let disks: Vec<PlacementDisk> = disks.iter().filter(|disk| disk.gains || disk.weight == 0).cloned().collect();
    let left = disks.iter().filter(|disk| disk.weight > 0).map(|disk| disk.node).collect::<BTreeSet<_>>().len();
    let width = pools.most_servers(table);
    let classes = if width > pools.root.pool.copies(table.replicas).min(table.replicas) {
        ", or choose a smaller class with `cairnctl class set` or `cairnctl replicas` and delete the snapshots and \
         metadata backups that retain the larger one"
    } else {
        ""
    };
    // A lost disk is not among `disks`, but it keeps its shards until they have a server.
    let too_wide = table.pools().filter(|pool| pool.shard().is_some_and(|(code, _)| usize::from(code.width()) > left));
    let lost = Vec::from_iter(drained.iter().filter(|disk| disks.iter().all(|known| known.disk != **disk)));
    let keeps_shards = too_wide
        .flat_map(|pool| table.rows_of(pool))
        .any(|row| row.next.is_empty() && lost.iter().any(|disk| row.owns(**disk)));
    (keeps_shards || !may_drain(&disks, width)).then(|| {
        format!(
            "only {left} other chunk servers would accept data, but each of the {width} replicas or shards of a \
             block needs its own server; add a chunk server first, or start a server that is down{classes}"
        )
    })
}

/// Returns the cause and the remedy if a `drained` disk is down, and the working disks cannot supply its data.
fn missing_source(
    table: &PartitionTable,
    pools: &PoolUse,
    disks: &[PlacementDisk],
    drained: &BTreeSet<DiskId>,
) -> Option<String> {
    let working: BTreeSet<DiskId> = disks.iter().filter(|disk| disk.gains).map(|disk| disk.disk).collect();
    let is_stuck = pools.of_table(table).any(|pool| {
        let needed = pool.code().map_or(1, |code| usize::from(code.data()));
        pool.partitions(table.rows.len() as u32).any(|number| {
            let owners = PartitionId(number).parts().flat_map(|part| &table.row(part).current).copied();
            let (up, down): (Vec<DiskId>, Vec<DiskId>) = owners.partition(|disk| working.contains(disk));
            up.len() < needed && down.iter().any(|disk| drained.contains(disk))
        })
    });
    let reason = "some of the data can be read only from disks that are down; start their servers or, if the disks are \
                  permanently lost, restore or delete the files that `cairnctl fsck` lists";
    is_stuck.then(|| reason.to_owned())
}

/// Why a disk cannot receive data, with the remedy.
enum Obstacle {
    Full(String),
    Down(String),
}

/// Returns the disks that cannot receive data now.
fn obstacles(servers: &[Server], placed: &[PlacementDisk], full: &BTreeSet<DiskId>) -> BTreeMap<DiskId, Obstacle> {
    let silent: BTreeSet<DiskId> = placed.iter().filter(|disk| !disk.gains).map(|disk| disk.disk).collect();
    let mut found = BTreeMap::new();
    for Server { record, reports, .. } in servers {
        for report in reports.iter().filter(|report| full.contains(&report.disk)) {
            let reason = format!(
                "disk {} of {}, which is to receive the data, keeps its last free space for applications; delete \
                 files, add disks with the same label, or cancel the drain",
                report.disk, record.name
            );
            found.insert(report.disk, Obstacle::Full(reason));
        }
        for (disk, _, _) in record.disks.iter().filter(|(disk, _, _)| silent.contains(disk)) {
            let reason = format!(
                "{}, which is to receive the data, is down or its disk does not respond; start it, or see \
                 `cairnctl status` for when other servers will replace it",
                record.name
            );
            found.insert(*disk, Obstacle::Down(reason));
        }
    }
    found
}

/// Returns the obstacle that keeps data on the `drained` disks, if there is one.
fn waits_for(
    table: &PartitionTable,
    drained: &BTreeSet<DiskId>,
    obstacles: &BTreeMap<DiskId, Obstacle>,
) -> Option<String> {
    let mut leaving = table.all_rows().filter(|row| drained.iter().any(|disk| row.owns(*disk)));
    leaving.find_map(|row| {
        row.next.iter().find_map(|disk| match obstacles.get(disk)? {
            Obstacle::Full(_) if row.current.contains(disk) => None,
            Obstacle::Full(reason) | Obstacle::Down(reason) => Some(reason.clone()),
        })
    })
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
        return Err(unavailable(
            "the leader is still counting the replicas of blocks, or checking a disk; try again later",
        ));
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

#[cfg(test)]
mod tests {
    use cairn_proto::ids::PoolId;
    use cairn_proto::pools::Code;

    use super::*;
    use crate::tests::{disk_on, row, table_of};

    #[test]
    fn a_lost_server_can_be_drained_only_if_its_shards_have_another_server() {
        let mut table = table_of(1, vec![row(&[2], &[])]);
        table.folder_pools =
            PoolId::with_code(Code::ALL[0]).parts().zip((1..).map(|disk| vec![row(&[disk], &[])])).collect();
        let pools = PoolUse::all_of(&table);
        let check = |last| {
            check_servers(&table, &pools, (2..=last).map(|disk| disk_on(disk, disk)).collect(), &[DiskId(1)].into())
        };
        assert!(check(3).is_err() && check(4).is_ok());
    }

    #[test]
    fn a_drain_waits_for_a_disk_that_is_down_only_if_no_others_can_supply_its_data() {
        let waits = |table: &PartitionTable, first_up: u32| {
            let disks =
                Vec::from_iter((1..=4).map(|disk| PlacementDisk { gains: disk >= first_up, ..disk_on(disk, disk) }));
            missing_source(table, &PoolUse::all_of(table), &disks, &[DiskId(1)].into()).is_some()
        };
        let single = table_of(1, vec![row(&[1], &[4])]);
        assert!(!waits(&single, 1) && waits(&single, 2));
        let mut unused = PoolUse::all_of(&single);
        unused.of_classes.clear();
        assert_eq!(missing_source(&single, &unused, &[disk_on(4, 4)], &[DiskId(1)].into()), None);
        let mut coded = table_of(1, vec![row(&[2], &[])]);
        assert!(!waits(&coded, 3), "the drained disk has nothing");
        coded.folder_pools =
            PoolId::with_code(Code::ALL[0]).parts().zip((1..).map(|disk| vec![row(&[disk], &[])])).collect();
        assert!(!waits(&coded, 2) && waits(&coded, 3));
    }

    #[test]
    fn a_drain_waits_for_a_full_disk_only_if_that_disk_receives_its_data() {
        let table = table_of(2, vec![row(&[1, 2], &[3, 2]), row(&[2, 3], &[2, 4])]);
        let waits = |disk, why| waits_for(&table, &[DiskId(1)].into(), &[(DiskId(disk), why)].into()).is_some();
        assert_eq!([1, 2, 3, 4].map(|disk| waits(disk, Obstacle::Full(String::new()))), [false, false, true, false]);
        assert_eq!([1, 2, 3, 4].map(|disk| waits(disk, Obstacle::Down(String::new()))), [false, true, true, false]);
    }
}
