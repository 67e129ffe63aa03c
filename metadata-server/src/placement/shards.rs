//! Plans the rows of a coded pool. The shards of a partition are assigned together, like replicas, and each then keeps
//! its position. No server is ever listed for two positions of a partition, not even while they move. If there are too
//! few servers, a position stays on its lost disk. An absent disk may return, so it still counts for its server. If a
//! server does have two positions, as after a disk was moved into it, one of them goes to the next free server.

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
    let listed = table.disks.iter().map(|(disk, at)| (*disk, at.node));
    let nodes: BTreeMap<DiskId, ChunkNodeId> = listed.chain(disks.iter().map(|disk| (disk.disk, disk.node))).collect();
    let (present, eligible) = (disks.iter().map(|disk| disk.disk).collect(), eligible_disks(disks, width));
    let servers = eligible.iter().map(|disk| disk.node).collect::<BTreeSet<_>>().len().min(width.into());
    let rows_of = |number| PartitionId(number).parts().map(|part| table.row(part)).collect::<Vec<_>>();
    let goals = |number| rows_of(number).into_iter().filter_map(|row| goal(row, &present).first().copied()).collect();
    let owners =
        assign(&eligible, numbers.len() as u32, servers as u8, &numbers.clone().map(goals).collect::<Vec<_>>());

    let mut plan = Plan::default();
    for (number, owners) in numbers.zip(owners) {
        let rows = rows_of(number);
        let wanted = match table.contains(pool) {
            true => towards(&rows, owners, &nodes, &present, &mut plan.is_part),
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
    present: &BTreeSet<DiskId>,
    is_part: &mut bool,
) -> Vec<PartitionRow> {
    let is_on_server_of =
        |listed: &[DiskId], owner: &DiskId| listed.iter().any(|disk| nodes.get(disk) == nodes.get(owner));
    let is_gone = |listed: &[DiskId]| !listed.iter().any(|disk| present.contains(disk));
    // A server keeps the position that it has, or else the one that it is receiving. Of two, it keeps the one that
    // takes less work.
    let mut chosen: Vec<Option<DiskId>> = vec![None; rows.len()];
    let mut keep = |has: &dyn Fn(&PartitionRow, &DiskId) -> bool| {
        for (row, choice) in rows.iter().zip(&mut chosen).filter(|(_, choice)| choice.is_none()) {
            *choice = owners.iter().position(|owner| has(row, owner)).map(|at| owners.remove(at));
        }
    };
    keep(&|row, owner| row.current.contains(owner));
    keep(&|row, owner| !is_gone(&row.current) && is_on_server_of(&row.current, owner));
    keep(&|row, owner| is_on_server_of(&row.current, owner));
    keep(&|row, owner| is_on_server_of(&row.next, owner));

    let before = owners.len();
    owners.retain(|owner| !rows.iter().any(|row| is_on_server_of(&row.write_set(), owner)));
    *is_part |= owners.len() < before;
    let mut open: Vec<usize> = (0..rows.len()).filter(|position| chosen[*position].is_none()).collect();
    open.sort_by_key(|position| !is_gone(&rows[*position].current));
    open.into_iter().zip(owners).for_each(|(position, owner)| chosen[position] = Some(owner));

    let taken: Vec<DiskId> = chosen.iter().flatten().copied().collect();
    let is_free = |disk: &DiskId| present.contains(disk) && !is_on_server_of(&taken, disk);
    let with = |(row, choice): (&&PartitionRow, Option<DiskId>)| {
        let next = match choice {
            None if is_gone(&row.current) && row.next.iter().all(is_free) => row.next.clone(),
            _ => choice.filter(|owner| !row.current.contains(owner)).into_iter().collect(),
        };
        PartitionRow { current: row.current.clone(), next }
    };
    rows.iter().zip(chosen).map(with).collect()
}

#[cfg(test)]
mod tests {
    use cairn_proto::partition_table::DiskLocation;
    use cairn_proto::pools::Code;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::placement::settle;
    use crate::tests::{disk_on, row, table_of};

    const PARTITIONS: u32 = 16;

    fn pool() -> PoolId {
        PoolId::with_code(Code::ALL[1])
    }

    /// Server n has the disks 10·n and 10·n + 1.
    fn servers(count: u32) -> Vec<PlacementDisk> {
        (1..=count).flat_map(|node| [disk_on(10 * node, node), disk_on(10 * node + 1, node)]).collect()
    }

    fn on_six_servers() -> PartitionTable {
        let at = |node| DiskLocation { node, name: String::new(), address: ([127, 0, 0, 1], 1).into() };
        let disks = servers(7).iter().map(|disk| (disk.disk, at(disk.node))).collect();
        settle(&servers(6), PARTITIONS, &PartitionTable { disks, ..table_of(3, Vec::new()) }, &[pool()])
    }

    fn has_distinct_servers(table: &PartitionTable) -> bool {
        pool().partitions(PARTITIONS).all(|number| {
            let nodes = |part| BTreeSet::from_iter(table.row(part).write_set().iter().map(|disk| disk.0 / 10));
            let listed: Vec<u32> = PartitionId(number).parts().flat_map(nodes).collect();
            BTreeSet::from_iter(&listed).len() == listed.len()
        })
    }

    #[test]
    fn no_server_gets_two_positions_while_single_disks_fail_and_return() {
        for seed in 0..100 {
            let (rng, mut table) = (&mut StdRng::seed_from_u64(seed), on_six_servers());
            for _ in 0..20 {
                let mut disks = servers(rng.random_range(4..=7));
                disks.retain(|_| rng.random_bool(0.8));
                for (part, row) in plan_shards(&disks, PARTITIONS, pool(), &table).changes {
                    table.folder_pools.get_mut(&part.pool()).unwrap()[part.index() as usize] = row;
                }
                assert!(has_distinct_servers(&table), "seed {seed}");
                for row in table.folder_pools.values_mut().flatten() {
                    if !row.next.is_empty() && rng.random_bool(0.6) {
                        row.current = std::mem::take(&mut row.next);
                    }
                }
            }
            let table = settle(&servers(6), PARTITIONS, &table, &[pool()]);
            assert!(table.folder_pools.values().flatten().all(|row| row.current[0].0 < 70), "seed {seed}");
        }
    }

    #[test]
    fn a_second_position_on_a_server_moves_to_a_free_server_or_is_not_completed() {
        for (second, count) in [(row(&[10], &[]), 6), (row(&[11], &[]), 6), (row(&[60], &[11]), 5)] {
            let mut table = on_six_servers();
            let rows = [10, 20, 30, 40, 50].map(|disk| row(&[disk], &[])).into_iter().chain([second]);
            table.folder_pools = pool().parts().zip(rows.map(|row| vec![row; PARTITIONS as usize])).collect();
            assert!(has_distinct_servers(&settle(&servers(count), PARTITIONS, &table, &[pool()])));
        }
    }
}
