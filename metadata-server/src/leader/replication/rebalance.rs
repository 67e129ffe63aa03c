//! Adapts the partition table to the disks. The module creates the first table, and starts moves when disks are added
//! or removed ([`plan_pool`]). A move lists the partition's future owners in `next`. [`super::backfill`] then copies the
//! blocks to these owners and makes them the `current` owners.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{DiskId, PartitionId, PoolId, TableEpoch};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::protocol::ServiceError;

use super::chunk_server_registry::ChunkServerRegistry;
use super::pace::Pace;
use super::pool_use::{PoolUse, root_class, servers_for_repair};
use crate::errors::internal;
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::leadership::Leader;
use crate::leader::options::ServiceTimings;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::folder_pools;
use crate::placement::{PlacementDisk, Plan, fit, may_drain, plan_pool};

/// The maximum number of partition table rows in one proposal. The limit keeps a proposal well below `MAX_ENTRY_BYTES`.
const ROWS_PER_PROPOSAL: usize = 8192;

/// The state of the placement task.
#[derive(Default)]
pub(crate) struct Rebalance {
    /// The disks for which the current table was computed.
    placed: Option<Vec<PlacementDisk>>,
    /// The number of disks that were left out at the last check because the partition table was full.
    left_out: usize,
    /// When the first of the disks that wait for further registrations was noticed.
    adding_since: Option<Duration>,
}

impl Rebalance {
    /// Computes and installs new owners for the partitions if the disks have changed since the last computation.
    pub(crate) async fn step(
        &mut self,
        context: &Context,
        leader: &Leader,
        table: Arc<PartitionTable>,
    ) -> Result<(), ServiceError> {
        let partitions = leader.cluster.partitions;
        leader.second_group.check()?;
        let now = context.clock.monotonic();
        let pools = folder_pools::pools(&*context.group.view()).map_err(broken)?;
        if pools.iter().any(|pool| !table.contains(*pool)) {
            self.placed = None;
        }
        let mut disks = placement_disks(context, leader)?;
        if !may_drain(&disks, table.replicas) {
            release_drained(&mut disks, &table, &PoolUse::now(context).await?);
        }
        let Some(disks) =
            self.disks_to_place(disks, &leader.chunk_servers, &table, partitions, &context.options.timings, now)
        else {
            return Ok(());
        };
        let (input, before) = (disks.clone(), table.clone());
        let compute = move || plan_pools(&input, partitions, &before, &pools);
        let Plan { changes, is_part, .. } = cairn_runtime::blocking::run(compute)
            .await
            .map_err(|e| internal(format!("cannot compute the placement of partitions: {e}")))?;
        if !changes.is_empty() {
            tracing::info!(
                disks = disks.len(),
                partitions = changes.len(),
                first = table.rows.is_empty(),
                "the set of disks has changed; reassigning partitions"
            );
        }
        if install(context, table.epoch, changes).await?.is_some() && !is_part {
            self.placed(disks);
        }
        Ok(())
    }

    /// Returns those of the `disks` for which to compute the table, or None if no computation is due.
    pub(crate) fn disks_to_place(
        &mut self,
        mut disks: Vec<PlacementDisk>,
        chunk_servers: &ChunkServerRegistry,
        table: &PartitionTable,
        partitions: u32,
        timings: &ServiceTimings,
        now: Duration,
    ) -> Option<Vec<PlacementDisk>> {
        let is_in_table = |disk| table.disks.contains_key(&disk);
        if chunk_servers.is_learning(timings.chunk_timeout, is_in_table, now) {
            return None;
        }
        let left_out = leave_out_excess(&mut disks, table, table.most_disks(partitions));
        if std::mem::replace(&mut self.left_out, left_out) < left_out {
            tracing::warn!(
                disks = left_out,
                "the partition table has no space for more disks, so some disks receive no data. Replace small disks \
                 with larger ones, or use fewer different replication factors"
            );
        }
        if disks.is_empty() || self.placed.as_ref() == Some(&disks) {
            return None;
        }
        if self.awaits_more(&disks, chunk_servers.pace(), chunk_servers.settled_for(now), now) {
            return None;
        }
        let waits_briefly = chunk_servers.settled_for(now) < timings.first_table_grace;
        let is_due = !table.rows.is_empty() || suffice_for_first_table(&disks, table.replicas, waits_briefly);
        is_due.then_some(disks)
    }

    /// Returns whether new disks wait for further ones. Every computation sends changes to all servers, so a large
    /// cluster places a group of new servers together. Any other change of the disks is handled at once.
    fn awaits_more(&mut self, disks: &[PlacementDisk], pace: Pace, settled_for: Duration, now: Duration) -> bool {
        let mut rest = disks.iter();
        let only_adds = self.placed.as_ref().is_some_and(|placed| placed.iter().all(|old| rest.any(|new| new == old)));
        let (quiet, longest) = pace.waits_for_registrations();
        only_adds && settled_for < quiet && now < *self.adding_since.get_or_insert(now) + longest
    }

    /// Records that the table has been computed for these disks.
    pub(crate) fn placed(&mut self, disks: Vec<PlacementDisk>) {
        (self.placed, self.adding_since) = (Some(disks), None);
    }
}

/// Removes the drained disks that only an unused default pool holds on to. Its partitions then have fewer owners than
/// its replication factor, so that a cluster whose factor was lowered can shrink.
pub(super) fn release_drained(disks: &mut Vec<PlacementDisk>, table: &PartitionTable, pools: &PoolUse) {
    if !pools.contains(PoolId::DEFAULT) && may_drain(disks, pools.most_servers(table)) {
        let has_data = |disk| table.folder_pools.values().flatten().any(|row| row.owns(disk));
        disks.retain(|disk| disk.weight > 0 || has_data(disk.disk));
    }
}

/// Removes new disks from `disks` so that the table lists at most `most` disks. Returns the number of removed disks. A
/// drained disk does not count against the limit, because it would get no partitions anyway.
fn leave_out_excess(disks: &mut Vec<PlacementDisk>, table: &PartitionTable, most: usize) -> usize {
    let (before, mut listed) = (disks.len(), table.disks.len());
    disks.retain(|disk| {
        let is_new = disk.weight > 0 && !table.disks.contains_key(&disk.disk);
        listed += usize::from(is_new);
        !is_new || listed <= most
    });
    before - disks.len()
}

/// Returns the changes for the default pool and the given per-directory pools. All pools share the table's size limit.
pub(super) fn plan_pools(
    disks: &[PlacementDisk],
    partitions: u32,
    table: &PartitionTable,
    folder_pools: &[PoolId],
) -> Plan {
    let (mut wanted, mut is_part) = (Vec::new(), false);
    // The small per-directory pools are planned first, because they would otherwise wait for all moves of the default
    // pool.
    for pool in folder_pools.iter().copied().chain([PoolId::DEFAULT]) {
        let plan = plan_pool(disks, partitions, table, pool);
        wanted.extend(plan.changes);
        is_part |= plan.is_part;
    }
    let present = disks.iter().map(|disk| disk.disk).collect();
    let fitting = fit(table, wanted, &present, table.capacity_for_owners(table.disks.len()));
    Plan { is_part: is_part || fitting.is_part, ..fitting }
}

/// Returns the disks on which partitions may be placed now.
pub(crate) fn placement_disks(context: &Context, leader: &Leader) -> Result<Vec<PlacementDisk>, ServiceError> {
    let (table, timings) = (context.partition_table()?, &context.options.timings);
    let (is_in_table, now) = (|disk| table.disks.contains_key(&disk), context.clock.monotonic());
    let servers = servers_for_repair(root_class(&*context.group.view(), table.replicas).map_err(broken)?, &table);
    Ok(leader.chunk_servers.placement_disks(servers, timings.chunk_timeout, timings.chunk_lost, is_in_table, now))
}

/// Returns whether partitions still have to be removed from the disks in `gone`. A partition stays on these disks if
/// too few other disks are available for it.
pub(crate) async fn are_leaving(
    context: &Context,
    leader: &Leader,
    gone: BTreeSet<DiskId>,
) -> Result<bool, ServiceError> {
    let (table, disks) = (context.partition_table()?, placement_disks(context, leader)?);
    let compute = move || leave(&table, &disks, &gone);
    cairn_runtime::blocking::run(compute)
        .await
        .map_err(|e| internal(format!("cannot compute the placement of partitions: {e}")))
}

/// Returns whether a table computed for `disks` would remove partitions from the disks in `gone`.
pub(crate) fn leave(table: &PartitionTable, disks: &[PlacementDisk], gone: &BTreeSet<DiskId>) -> bool {
    let owned = |row: &PartitionRow| gone.iter().filter(|disk| row.owns(**disk)).count();
    table.block_pools().any(|pool| {
        if pool.parts().flat_map(|part| table.rows_of(part)).all(|row| owned(row) == 0) {
            return false;
        }
        let changes = plan_pool(disks, table.rows.len() as u32, table, pool).changes;
        changes.iter().any(|(partition, row)| owned(row) < owned(table.row(*partition)))
    })
}

/// Returns whether the first partition table can be created from these disks. The servers of a new cluster register one
/// after another, so the leader waits a short time for the number of servers to reach the replication factor. If there
/// are too few disks for a write quorum, the leader waits without a time limit. With so few owners, a partition would
/// accept data that a single failure could destroy.
fn suffice_for_first_table(disks: &[PlacementDisk], replicas: u8, waits_briefly: bool) -> bool {
    let nodes = disks.iter().map(|disk| disk.node).collect::<BTreeSet<_>>().len();
    let quorum = usize::from(replicas) / 2 + 1;
    disks.len() >= quorum && (nodes >= usize::from(replicas) || !waits_briefly)
}

/// Installs rows of the partition table in batches. Returns the table's new epoch, or None if the table was changed
/// concurrently. Batches that were already installed are not rolled back.
pub(crate) async fn install(
    context: &Context,
    mut base: TableEpoch,
    rows: Vec<(PartitionId, PartitionRow)>,
) -> Result<Option<TableEpoch>, ServiceError> {
    for batch in rows.chunks(ROWS_PER_PROPOSAL) {
        match context.propose(Action::InstallRows { base, rows: batch.to_vec() }).await? {
            Outcome::TableInstalled { epoch, installed: true } => base = epoch,
            Outcome::TableInstalled { installed: false, .. } => return Ok(None),
            other => return Err(unexpected(&other)),
        }
    }
    Ok(Some(base))
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::ChunkNodeId;
    use cairn_proto::partition_table::DiskLocation;

    use super::*;
    use crate::tests::{disk_on, row, table_of};

    fn disk(number: u32) -> PlacementDisk {
        disk_on(number, number)
    }

    fn table(owners: &[u32]) -> PartitionTable {
        table_of(3, vec![row(owners, &[])])
    }

    #[test]
    fn the_first_table_never_has_fewer_owners_than_a_write_quorum() {
        let three = [1, 2, 3].map(disk);
        let suffice = |disks: &[PlacementDisk], waits_briefly| suffice_for_first_table(disks, 3, waits_briefly);
        assert!(suffice(&three, true));
        assert!(!suffice(&three[..2], true), "the third one comes soon, perhaps");
        assert!(suffice(&three[..2], false));
        assert!(!suffice(&three[..1], false), "one replica is no quorum of three");
        assert!(suffice(&[disk_on(1, 1), disk_on(2, 1)], false), "two disks of one server");
        assert!(suffice_for_first_table(&three[..1], 1, true));
    }

    #[test]
    fn a_full_table_keeps_its_disks_and_takes_no_new_ones() {
        let at = DiskLocation { node: ChunkNodeId(1), name: String::new(), address: ([127, 0, 0, 1], 1).into() };
        let table = PartitionTable { disks: [2, 3, 4].map(|n| (DiskId(n), at.clone())).into(), ..table(&[2, 3, 4]) };
        for (most, kept) in [(2, &[2, 3, 4][..]), (3, &[2, 3, 4]), (4, &[1, 2, 3, 4]), (5, &[1, 2, 3, 4, 5])] {
            let mut disks: Vec<_> = (1..=5).map(disk).collect();
            assert_eq!(leave_out_excess(&mut disks, &table, most), 5 - kept.len());
            assert_eq!(disks.iter().map(|disk| disk.disk.0).collect::<Vec<_>>(), kept);
        }
    }

    #[test]
    fn a_folder_pool_begins_with_all_its_owners() {
        let pool = PoolId::with_replicas(4);
        for up in 1..=4 {
            let disks: Vec<_> = (1..=4).map(|number| PlacementDisk { gains: number <= up, ..disk(number) }).collect();
            let Plan { changes, .. } = plan_pools(&disks, 1, &table(&[1, 2, 3]), &[pool]);
            let row = changes.iter().find(|(partition, _)| partition.pool() == pool);
            assert_eq!(row.map(|(_, row)| row.current.len()), (up == 4).then_some(4), "{up} servers are up");
        }
    }

    #[test]
    fn disks_that_are_gone_keep_only_what_too_few_others_could_have() {
        let leaves = |owners: &[u32], present: &[u32]| {
            let present: Vec<_> = present.iter().copied().map(disk).collect();
            leave(&table(owners), &present, &BTreeSet::from([DiskId(1)]))
        };
        assert!(leaves(&[1, 2, 3], &[2, 3]), "two are a write quorum");
        assert!(!leaves(&[2, 3], &[2, 3]), "they have left");
        assert!(!leaves(&[1, 2, 3], &[2]));
        assert!(!leaves(&[1], &[]), "the only one");
    }

    #[test]
    fn only_new_disks_of_a_large_cluster_wait_for_further_registrations() {
        let mut rebalance = Rebalance::default();
        rebalance.placed(vec![disk(1), disk(3)]);
        let mut waits = |ids: &[u32], servers, settled_s, now_s| {
            let disks: Vec<PlacementDisk> = ids.iter().copied().map(disk).collect();
            rebalance.awaits_more(&disks, Pace::of(servers), Duration::from_secs(settled_s), Duration::from_secs(now_s))
        };
        assert!(waits(&[1, 2, 3], 1000, 4, 0));
        assert!(!waits(&[1, 2, 3], 1000, 5, 1));
        assert!(!waits(&[1, 2, 3], 99, 0, 1));
        assert!(!waits(&[1, 2], 1000, 0, 1), "a disk is lost");
        assert_eq!([99, 100].map(|now| waits(&[1, 2, 3], 1000, 0, now)), [true, false]);
    }
}
