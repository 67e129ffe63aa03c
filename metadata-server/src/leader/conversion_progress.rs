//! What administrators are told of the conversion of files to other pools.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

/// Of one leadership.
#[derive(Default)]
pub(crate) struct ConversionProgress {
    /// Bytes of blocks that were stored in another pool.
    pub(crate) bytes: AtomicU64,
    /// Why a block could not be, in the last round through the queue.
    pub(crate) waits_for: Mutex<Option<String>>,
}
