//! Caches the partition table, so that it is decoded only once per epoch.

use std::sync::Arc;

use cairn_proto::partition_table::PartitionTable;
use parking_lot::Mutex;

use crate::namespace::cluster;
use crate::storage::{ReadView, StorageError};

/// The newest table that has been requested.
#[derive(Default)]
pub(crate) struct TableCache {
    cached: Mutex<Option<Arc<PartitionTable>>>,
}

impl TableCache {
    /// Returns the partition table of the view.
    pub(crate) fn table(&self, view: &dyn ReadView) -> Result<Arc<PartitionTable>, StorageError> {
        let epoch = cluster::table_epoch(view)?;
        // The lock is held during decoding, so that concurrent callers wait for the result instead of also decoding the
        // table.
        let mut cached = self.cached.lock();
        if let Some(table) = cached.as_ref().filter(|table| table.epoch == epoch) {
            return Ok(table.clone());
        }
        let table = Arc::new(cluster::partition_table(view)?);
        if cached.as_ref().is_none_or(|cached| cached.epoch < table.epoch) {
            *cached = Some(table.clone());
        }
        Ok(table)
    }
}
