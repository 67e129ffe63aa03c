//! What the [jobs](crate::job) of all clients share with each other, with their story and with the observer.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32};

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

use crate::invariants::appended_records::AppendedRecords;
use crate::invariants::markers::Markers;
use crate::invariants::rewritten_files::RewrittenFiles;

/// The state of the jobs of a run.
#[derive(Default)]
pub(crate) struct JobBoard {
    /// Whether jobs run instead of the other programs. It must be set before the first session is opened.
    pub(crate) is_used: AtomicBool,
    /// Whether clients change the same directory and rewrite the same files. Otherwise they only read each other's
    /// files and append to the log, so a client that returns may lose nothing.
    pub(crate) has_conflicts: AtomicBool,
    /// The client that works alone before its absence, so that it has leases and buffered changes.
    pub(crate) alone: Mutex<Option<u32>>,
    pub(crate) last_number: AtomicU32,
    pub(crate) log: OnceLock<InodeId>,
    pub(crate) markers: Markers,
    pub(crate) rewritten: RewrittenFiles,
    pub(crate) records: AppendedRecords,
}
