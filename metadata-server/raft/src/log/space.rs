//! Measures the log's database, and returns the space of purged entries to the file system.

use std::sync::Arc;

use cairn_meta_namespace::storage::engine::Footprint;

use super::record::{self, ENTRY_END, PURGED};
use super::shared::Shared;
use crate::disk_space::sizes;

/// Access to the space that a log takes. All calls block.
#[derive(Clone)]
pub(crate) struct LogSpace(pub(super) Arc<Shared>);

impl LogSpace {
    pub(crate) fn footprint(&self) -> Footprint {
        sizes::footprint(&self.0.db)
    }

    /// Adapts the database to the free space, and starts or stops its automatic compactions.
    pub(crate) fn fit(&self, free_bytes: u64, compacts: bool) {
        self.0.sizes.fit(&self.0.db, free_bytes, compacts);
    }

    /// Returns the newest entry that does not fit if the log keeps only `bytes` bytes.
    pub(crate) fn newest_beyond(&self, bytes: u64) -> Option<u64> {
        let (mut entries, mut left) = (self.0.db.raw_iterator(), bytes);
        entries.seek_for_prev(ENTRY_END);
        while let Some((key, value)) = entries.item() {
            match left.checked_sub(value.len() as u64) {
                Some(rest) => left = rest,
                None => return record::entry_index(key).ok(),
            }
            entries.prev();
        }
        None
    }

    /// Returns a value that changes whenever a purge has reached the database.
    pub(crate) fn purged(&self) -> Option<Vec<u8>> {
        self.0.db.get(PURGED).ok().flatten()
    }

    /// Rewrites the files without the purged entries.
    pub(crate) fn compact(&self) {
        self.0.db.compact_range::<&[u8], &[u8]>(None, None);
    }
}
