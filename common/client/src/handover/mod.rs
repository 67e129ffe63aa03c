//! The state that passes from one client process to the next (`docs/design/handover-session.md`). A [`Record`] is
//! written once, for a planned handover, and lets the successor continue the same session. A [`Journal`] is kept up to
//! date all the time, and lets a successor take over the open files after a crash. This module sends no requests.

mod entry;
mod error;
mod journal;
mod mapped_words;
mod record;
mod saved;

pub(crate) use entry::{Entry, Key};
pub use error::HandoverError;
pub use journal::Journal;
pub(crate) use journal::JournalLink;
pub(crate) use record::{Failure, SavedCache, SavedFile, SavedLocks, SavedSession};
pub use record::{MAX_RECORD_BYTES, Record};
pub(crate) use saved::{
    Changes, OpenTables, SavedDirectory, SavedHandle, SavedSnapshotFile, SavedSnapshots, SavedTag, SessionKey,
};
pub use saved::{KernelPages, Remains};
