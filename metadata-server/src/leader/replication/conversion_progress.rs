//! The progress of converting files to other pools, as reported to administrators.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

/// The progress during one leader's term.
#[derive(Default)]
pub(crate) struct ConversionProgress {
    /// The total size of the blocks that were stored in another pool, in bytes.
    pub(crate) bytes: AtomicU64,
    /// The reason why a block could not be stored during the last pass through the queue.
    pub(crate) waits_for: Mutex<Option<String>>,
    /// The same for the queue of waiting blocks.
    pub(crate) blocks_wait_for: Mutex<Option<String>>,
}
