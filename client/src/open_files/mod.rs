//! The files that this client has open or has recently closed: the applications' handles, the registrations with the
//! cluster, and each file's cached state and dirty data.

mod barriers;
mod buffered_changes;
pub(crate) mod data_reader;
pub mod dirty_map;
pub mod extent_map;
mod failures;
pub mod file_guard;
mod file_inner;
pub mod file_state;
pub mod handles;
mod kept_changes;
mod known_attributes;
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
mod registration;
mod rewrites;
mod unreported_losses;

pub(crate) use buffered_changes::BufferedChanges;
pub use file_inner::{AccessIsSent, FileInner};
pub use file_state::FileState;
pub(crate) use file_state::{Changing, FileLock, Locked, Ordered, at_end};
pub use handles::{FileHandle, HandleTable};
pub use open_options::OpenOptions;
pub use pending_changes::PendingChanges;
pub use references::{OpenFiles, OpenReference};
pub(crate) use unreported_losses::{WHOLE_MOUNT, is_loss};

pub use crate::handover::KernelPages;
