//! Plans the rows of a coded pool. The shards of a partition are assigned together, like replicas, and each then keeps
//! its position. No server is ever listed for two positions of a partition, not even while they move. If there are too
//! few servers, a position stays on its lost disk.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::{ChunkNodeId, DiskId, PartitionId, PoolId};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};

use super::eligibility::eligible_disks;
use super::plan::goal;
use super::{PlacementDisk, Plan, assign};

/// Returns the rows of a coded pool's shard pools that must change so that the table matches the disks. A new pool gets
/// rows only if all its positions can be filled. `partitions` is the number of partitions of the default pool.
pub fn plan_shards(disks: &[PlacementDisk], partitions: u32, pool: PoolId, table: &PartitionTable) -> Plan {
    let (numbers, width) = (pool.partitions(partitions), pool.width(table.replicas));
    let nodes: BTreeMap<DiskId, ChunkNodeId> = disks.iter().map(|disk| (disk.disk, disk.node)).collect();
    let (present, eligible) = (nodes.keys().copied().collect(), eligible_disks(disks, width));
    let servers = eligible.iter().map(|disk| disk.node).collect::<BTreeSet<_>>().len().min(width.into());
    let rows_of = |number| PartitionId(number).parts().map(|part| table.row(part)).collect::<Vec<_>>();
    let goals = |number| rows_of(number).into_iter().filter_map(|row| goal(row, &present).first().copied()).collect();
    let owners =
        assign(&eligible, numbers.len() as u32, servers as u8, &numbers.clone().map(goals).collect::<Vec<_>>());

    let mut plan = Plan::default();
    for (number, owners) in numbers.zip(owners) {
        let rows = rows_of(number);
        let wanted = match table.contains(pool) {
            true => towards(&rows, owners, &nodes, &mut plan.is_part),
            false if owners.len() < width.into() => return Plan::default(),
            false => owners.into_iter().map(|disk| PartitionRow { current: vec![disk], next: Vec::new() }).collect(),
        };
        let changes = PartitionId(number).parts().zip(wanted).filter(|(part, row)| table.row(*part) != row);
        plan.changes.extend(changes);
    }
    plan
}

/// Returns the rows that move the positions of one partition to `owners`, which are on different servers. Sets
/// `is_part` if an owner can get a position only after another move has been cancelled.
fn towards(
    rows: &[&PartitionRow],
    mut owners: Vec<DiskId>,
    nodes: &BTreeMap<DiskId, ChunkNodeId>,
    is_part: &mut bool,
) -> Vec<PartitionRow> {
    let is_on_server_of =
        |listed: &[DiskId], owner: &DiskId| listed.iter().any(|disk| nodes.get(disk) == nodes.get(owner));
    let is_gone = |listed: &[DiskId]| !listed.iter().any(|disk| nodes.contains_key(disk));
    // A server keeps the position that it has, or else the one that it is receiving.
    let mut chosen: Vec<Option<DiskId>> = vec![None; rows.len()];
    for is_receiving in [false, true] {
        for (row, choice) in rows.iter().zip(&mut chosen).filter(|(_, choice)| choice.is_none()) {
            let listed = if is_receiving { &row.next } else { &row.current };
            *choice = owners.iter().position(|owner| is_on_server_of(listed, owner)).map(|at| owners.remove(at));
        }
    }

    let before = owners.len();
    owners.retain(|owner| !rows.iter().any(|row| is_on_server_of(&row.write_set(), owner)));
    *is_part |= owners.len() < before;
    let mut open: Vec<usize> = (0..rows.len()).filter(|position| chosen[*position].is_none()).collect();
    open.sort_by_key(|position| !is_gone(&rows[*position].current));
    open.into_iter().zip(owners).for_each(|(position, owner)| chosen[position] = Some(owner));

    let with = |(row, choice): (&&PartitionRow, Option<DiskId>)| {
        let next = match choice {
            None if is_gone(&row.current) && !is_gone(&row.next) => row.next.clone(),
            _ => choice.filter(|owner| !row.current.contains(owner)).into_iter().collect(),
        };
        PartitionRow { current: row.current.clone(), next }
    };
    rows.iter().zip(chosen).map(with).collect()
}
