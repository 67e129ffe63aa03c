//! The state that passes from one client process to the next (`docs/design/handover-session.md`). A [`Record`] is
//! written once, for a planned handover, and lets the successor continue the same session. A [`Journal`] is kept up to
//! date all the time, and lets a successor take over the open files and the buffered changes after a crash. This module
//! sends no requests.

mod barrier;
mod buffered;
mod change_store;
mod entry;
mod error;
mod journal;
mod log_position;
mod log_progress;
mod mapped_words;
mod record;
mod remains;
mod saved;
mod sent_mutation;
mod watched_write;
mod write_outcomes;

pub(crate) use barrier::{Barrier, LostLock, Subject};
pub(crate) use buffered::{Buffered, BufferedAttributes, BufferedFile, BufferedOperation, Change, LostName, SentOrder};
pub(crate) use change_store::Kept;
pub(crate) use entry::{Entry, Key};
pub use error::HandoverError;
pub use journal::Journal;
pub(crate) use journal::JournalLink;
pub(crate) use log_position::SentBatch;
pub(crate) use log_progress::LogProgress;
pub(crate) use record::{Failure, SavedCache, SavedFile, SavedLocks, SavedSession};
pub use record::{MAX_RECORD_BYTES, Record};
pub use remains::Remains;
pub use saved::KernelPages;
pub(crate) use saved::{
    Changes, OpenTables, SavedDirectory, SavedHandle, SavedSnapshotFile, SavedSnapshots, SavedTag, SessionKey,
};
pub(crate) use sent_mutation::Fate;
pub use sent_mutation::SentMutation;
pub use watched_write::WatchedWrite;
pub(crate) use write_outcomes::Outcome;
