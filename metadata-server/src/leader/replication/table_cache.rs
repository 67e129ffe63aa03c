//! Caches the partition table, so that it is decoded only once per epoch, and remembers how it has changed.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use cairn_proto::ids::{DiskId, PartitionId, TableEpoch};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::table_changes::TableChanges;
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

use crate::namespace::cluster;
use crate::storage::{ReadView, StorageError};

/// The newest table that has been requested.
#[derive(Default)]
pub(crate) struct TableCache {
    cached: Mutex<Cached>,
}

#[derive(Default)]
struct Cached {
    table: Option<Arc<PartitionTable>>,
    /// The digest of `table`, once it has been needed.
    digest: Option<u64>,
    /// The differences between the tables that were cached one after another, oldest first. The last one leads to
    /// `table`.
    steps: VecDeque<Step>,
}

/// What has changed between a table and the next one that was cached.
struct Step {
    from: TableEpoch,
    partitions: Vec<PartitionId>,
    disks: Vec<DiskId>,
}

impl Step {
    /// Returns `None` if the tables do not have the same partitions.
    fn between(old: &PartitionTable, new: &PartitionTable) -> Option<Self> {
        let ids = |table| PartitionTable::partitions(table).map(|(partition, _)| partition);
        let rows = old.all_rows().zip(new.partitions()).filter(|(old, (_, new))| old != new);
        let disks = new.disks.iter().filter(|(disk, at)| old.disks.get(disk) != Some(at));
        ids(old).eq(ids(new)).then(|| Self {
            from: old.epoch,
            partitions: rows.map(|(_, (partition, _))| partition).collect(),
            disks: disks.map(|(disk, _)| *disk).collect(),
        })
    }

    fn size(&self) -> usize {
        (self.partitions.len() + self.disks.len()).max(1)
    }
}

impl Cached {
    fn advance(&mut self, new: Arc<PartitionTable>) {
        match self.table.as_ref().and_then(|old| Step::between(old, &new)) {
            Some(step) => self.steps.push_back(step),
            None => self.steps.clear(),
        }
        let mut size: usize = self.steps.iter().map(Step::size).sum();
        while size > tunables().table_changes {
            size -= self.steps.pop_front().map_or(size, |oldest| oldest.size());
        }
        (self.table, self.digest) = (Some(new), None);
    }

    fn changes_since(&mut self, known: TableEpoch) -> Option<TableChanges> {
        let table = self.table.as_ref()?;
        // A table between two cached ones may differ in rows that have changed back since.
        let steps = self.steps.range(self.steps.iter().position(|step| step.from == known)?..);
        let partitions: BTreeSet<PartitionId> = steps.clone().flat_map(|step| &step.partitions).copied().collect();
        let disks = steps.flat_map(|step| &step.disks).filter_map(|disk| Some((*disk, table.disks.get(disk)?.clone())));
        Some(TableChanges {
            epoch: table.epoch,
            rows: partitions.into_iter().map(|partition| (partition, table.row(partition).clone())).collect(),
            disks: disks.collect(),
            digest: *self.digest.get_or_insert_with(|| table.digest()),
        })
    }
}

impl TableCache {
    /// Returns the partition table of the view.
    pub(crate) fn table(&self, view: &dyn ReadView) -> Result<Arc<PartitionTable>, StorageError> {
        let epoch = cluster::table_epoch(view)?;
        // The lock is held during decoding, so that concurrent callers wait for the result instead of also decoding the
        // table.
        let mut cached = self.cached.lock();
        if let Some(table) = cached.table.as_ref().filter(|table| table.epoch == epoch) {
            return Ok(table.clone());
        }
        let table = Arc::new(cluster::partition_table(view)?);
        if cached.table.as_ref().is_none_or(|cached| cached.epoch < table.epoch) {
            cached.advance(table.clone());
        }
        Ok(table)
    }

    /// Returns the changes from the table of the epoch `known` to `table`, if they are remembered.
    pub(crate) fn changes(&self, known: TableEpoch, table: &PartitionTable) -> Option<TableChanges> {
        self.cached.lock().changes_since(known).filter(|changes| changes.epoch == table.epoch)
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{ChunkNodeId, PoolId};
    use cairn_proto::partition_table::{DiskLocation, PartitionRow};
    use cairn_proto::tunables::Tunables;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn table(epoch: u64, owners: &[u32], port: u16) -> Arc<PartitionTable> {
        let row = |disk: &u32| PartitionRow { current: vec![DiskId(*disk)], next: Vec::new() };
        let at = DiskLocation { node: ChunkNodeId(1), name: "c".into(), address: ([127, 0, 0, 1], port).into() };
        let (rows, disks) = (owners.iter().map(row).collect(), owners.iter().map(|disk| (DiskId(*disk), at.clone())));
        Arc::new(PartitionTable { epoch: TableEpoch(epoch), rows, disks: disks.collect(), ..PartitionTable::default() })
    }

    #[test]
    fn the_changes_since_any_remembered_epoch_yield_the_newest_table() {
        let (mut random, mut cached) = (rand::rngs::StdRng::seed_from_u64(1), Cached::default());
        let (mut owners, mut tables) = ([1; 8], Vec::new());
        for epoch in 1..60 {
            owners[random.random_range(0..8)] = random.random_range(1..6);
            tables.push(table(epoch, &owners, 1 + epoch as u16 / 20));
            // Every third table is never requested from this server.
            if epoch % 3 != 0 {
                let newest = tables.last().unwrap();
                cached.advance(newest.clone());
                for old in &tables[..tables.len() - 1] {
                    let result = cached.changes_since(old.epoch).map(|changes| changes.apply_to(old).unwrap());
                    assert_eq!(result.as_ref(), (old.epoch.0 % 3 != 0).then_some(&**newest));
                }
            }
        }
    }

    #[test]
    fn too_many_changes_and_a_new_pool_need_the_whole_table() {
        Tunables { table_changes: 3, ..Tunables::PRODUCTION }.install();
        let mut cached = Cached::default();
        let remembered = |cached: &mut Cached| [1, 2, 3].map(|epoch| cached.changes_since(TableEpoch(epoch)).is_some());
        for (epoch, owners) in [(1, [1, 2]), (2, [2, 1]), (3, [1, 1])] {
            cached.advance(table(epoch, &owners, 1));
        }
        assert_eq!(remembered(&mut cached), [true, true, false]);
        cached.advance(table(4, &[1, 1], 1));
        assert_eq!(remembered(&mut cached), [false, true, true]);
        let mut with_pool = (*table(5, &[1, 1], 1)).clone();
        with_pool.folder_pools.insert(PoolId::with_replicas(1), with_pool.rows.clone());
        cached.advance(Arc::new(with_pool));
        assert_eq!(remembered(&mut cached), [false; 3]);
    }
}
