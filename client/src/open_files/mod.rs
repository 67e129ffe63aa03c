//! The files that this client has open or has recently closed: the applications' handles, the registrations with the
//! cluster, and each file's cached state and dirty data.

mod barriers;
pub(crate) mod data_reader;
pub mod dirty_map;
pub mod extent_map;
pub mod file_guard;
pub mod file_state;
pub mod handles;
mod kept_changes;
pub(crate) mod lease_guards;
pub(crate) mod lone_writes;
pub(crate) mod next_page;
mod open_options;
pub(crate) mod page_changes;
pub(crate) mod page_origins;
mod page_races;
pub mod pending_changes;
pub mod read_ahead;
mod read_pattern;
pub mod references;
mod unreported_losses;

pub use file_state::{AccessIsSent, FileInner, FileState};
pub use handles::{FileHandle, HandleTable};
pub use open_options::OpenOptions;
pub use pending_changes::PendingChanges;
pub use references::{OpenFiles, OpenReference};
pub(crate) use unreported_losses::{WHOLE_MOUNT, is_loss};

pub use crate::handover::KernelPages;
