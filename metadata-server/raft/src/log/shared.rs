//! The state shared by the log, its readers and the writer thread.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_runtime::service_notify::DiskWait;
use parking_lot::{Mutex, RwLock};
use rocksdb::DB;

use super::tail::Tail;
use crate::disk_space::sizes::Sizes;
use crate::log_writes::LogWrites;
use crate::types::{LogId, Vote};

/// The database and the in-memory state of the log.
pub(super) struct Shared {
    pub(super) db: DB,
    pub(super) sizes: Sizes,
    pub(super) directory: PathBuf,
    pub(super) tail: RwLock<Tail>,
    pub(super) positions: Mutex<Positions>,
    pub(super) disk: DiskWait,
    pub(super) writes: Arc<LogWrites>,
}

#[derive(Default)]
pub(crate) struct Positions {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    pub(crate) purged: Option<LogId>,
    pub(crate) last: Option<LogId>,
}
