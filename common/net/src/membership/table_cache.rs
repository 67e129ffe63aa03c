//! Caches the newest partition table that this client has seen.

use std::sync::Arc;

use parking_lot::RwLock;

use cairn_proto::partition_table::PartitionTable;

/// Holds one partition table. The table is replaced as a whole, and never by an older one.
#[derive(Debug, Default)]
pub struct TableCache {
    table: RwLock<Arc<PartitionTable>>,
}

impl TableCache {
    /// Returns the cached table. The table is empty until the first table has been installed.
    pub fn current(&self) -> Arc<PartitionTable> {
        self.table.read().clone()
    }

    /// Caches `table` unless it is older than the cached table, and returns the table that is now cached.
    pub fn install(&self, table: PartitionTable) -> Arc<PartitionTable> {
        let mut current = self.table.write();
        if table.epoch >= current.epoch {
            *current = Arc::new(table);
        }
        current.clone()
    }
}
