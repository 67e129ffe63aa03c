//! The progress of converting files to other pools, as reported to administrators.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

use super::obstacle::Obstacle;

/// The progress during one leader's term.
#[derive(Default)]
pub(crate) struct ConversionProgress {
    /// The total size of the blocks that were stored in another pool, in bytes.
    pub(crate) bytes: AtomicU64,
    /// The reason why a block could not be stored during the last pass through the queue of files.
    pub(super) of_files: Mutex<Option<Obstacle>>,
    /// The same for the queue of waiting blocks.
    pub(super) of_blocks: Mutex<Option<Obstacle>>,
}

impl ConversionProgress {
    /// Returns why a conversion cannot continue.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let of_files = self.of_files.lock().clone();
        of_files.or_else(|| self.of_blocks.lock().clone())
    }
}
