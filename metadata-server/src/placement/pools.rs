//! Plans the rows of a pool of any kind, and computes the table in which the planned moves end.

use cairn_proto::ids::{PartitionId, PoolId};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};

use super::{PlacementDisk, Plan, plan, plan_shards, weighted_for};

/// Returns the changes for one pool, regardless of the space in the table.
pub fn plan_pool(disks: &[PlacementDisk], partitions: u32, table: &PartitionTable, pool: PoolId) -> Plan {
    let disks = weighted_for(disks, pool.label(), pool.width(table.replicas));
    if pool.code().is_some() {
        return plan_shards(&disks, partitions, pool, table);
    }
    let (numbers, rows) = (pool.partitions(partitions), table.rows_of(pool));
    let changes = plan(&disks, numbers.len() as u32, table.replicas_of(pool), rows);
    // A new pool is added to the table only if each of its partitions gets as many owners as the replication factor
    // requires. With fewer owners, a write quorum would be less than a majority of the replication factor. Until the
    // pool is in the table, clients use the default pool.
    let is_short = |row: &PartitionRow| row.current.len() < table.replicas_of(pool).into();
    if pool != PoolId::DEFAULT && rows.is_empty() && changes.iter().any(|(_, row)| is_short(row)) {
        return Plan::default();
    }
    let changes = changes.into_iter().map(|(index, row)| (PartitionId(numbers.start + index.0), row));
    Plan { changes: changes.collect(), is_part: false }
}

/// Returns the table that these disks lead to for `pools`, once all moves have finished.
pub fn settle(disks: &[PlacementDisk], partitions: u32, table: &PartitionTable, pools: &[PoolId]) -> PartitionTable {
    let mut table = table.clone();
    for pool in pools {
        // A plan is partial only because of moves in progress, and the first round ends these.
        for _ in 0..2 {
            let Plan { changes, is_part } = plan_pool(disks, partitions, &table, *pool);
            for (partition, row) in changes {
                let rows = match partition.pool() {
                    PoolId::DEFAULT => &mut table.rows,
                    part => table.folder_pools.entry(part).or_default(),
                };
                rows.resize(pool.partitions(partitions).len(), PartitionRow::default());
                rows[partition.index() as usize] = row;
            }
            let all = table.folder_pools.iter_mut().chain([(&PoolId::DEFAULT, &mut table.rows)]);
            let own = all.filter(|(part, _)| part.whole() == *pool).flat_map(|(_, rows)| rows);
            own.filter(|row| !row.next.is_empty()).for_each(|row| row.current = std::mem::take(&mut row.next));
            if !is_part {
                break;
            }
        }
    }
    table
}
