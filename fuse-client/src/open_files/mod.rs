//! The files that this mount has open, or had a moment ago: handles of programs, registrations with
//! the cluster, and per file what is known and what is dirty.

pub mod dirty_map;
pub mod extent_map;
pub mod file_guard;
pub mod file_state;
pub mod handles;
mod open_options;
pub mod pending_changes;
pub mod read_pattern;
pub mod references;

pub use file_state::{AccessIsSent, FileInner, FileState};
pub use handles::{FileHandle, HandleTable, KernelPages};
pub use open_options::OpenOptions;
pub use pending_changes::PendingChanges;
pub use references::{OpenFiles, OpenReference};
