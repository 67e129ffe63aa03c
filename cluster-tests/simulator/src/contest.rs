//! The rounds in which [contenders](crate::contender) work on the same files.

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

use crate::invariants::contested_files::Witnessed;

/// The rounds of a run.
#[derive(Default)]
pub(crate) struct Contest {
    pub(crate) rounds: Mutex<Vec<Arc<Round>>>,
    pub(crate) last_token: AtomicU32,
}

/// How programs update the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Update {
    Overwrite,
    Truncate,
    Rename,
}

/// The stages of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Only the client that will be absent works, so that it has leases and buffered changes.
    Alone,
    Absent,
    Returned,
    Over,
}

/// One absence of one client. Each round has a new directory.
pub(crate) struct Round {
    pub(crate) absent: u32,
    pub(crate) update: Update,
    /// Whether the list is its own lock file.
    pub(crate) locks_list: bool,
    /// Whether the others wait for the return between reading the list and writing it.
    pub(crate) has_slow_updates: bool,
    /// The share of the attempts that update the list. The others work with names.
    pub(crate) list_share: f64,
    pub(crate) stage: Mutex<Stage>,
    pub(crate) directory: OnceLock<InodeId>,
    pub(crate) witnessed: Witnessed,
}
