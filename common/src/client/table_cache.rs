//! The newest partition table that this client has seen, and the wish for a newer one.

use std::sync::Arc;

use parking_lot::RwLock;

use crate::partition_table::PartitionTable;

/// Holds one table; replaced whole, never by an older one.
#[derive(Debug, Default)]
pub struct TableCache {
    table: RwLock<Arc<PartitionTable>>,
}

impl TableCache {
    /// The newest table seen; without rows before the first one has arrived.
    pub fn current(&self) -> Arc<PartitionTable> {
        self.table.read().clone()
    }

    /// Takes in a table unless it is older.
    pub fn install(&self, table: PartitionTable) -> Arc<PartitionTable> {
        let mut current = self.table.write();
        if table.epoch >= current.epoch {
            *current = Arc::new(table);
        }
        current.clone()
    }
}
