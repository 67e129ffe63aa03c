//! Lists the trash, selects what to purge, and restores from it (`docs/design/trash.md`). All paths start at the
//! client's root, and may lead through removed directories.
//!
//! `contents` reads the entries below a path, `removals` groups and selects them, `plan` compares the selection with
//! the live directories, and `builder` fills the gaps by way of `staging`.

mod builder;
mod contents;
mod listing;
mod plan;
mod removals;
mod restoring;
mod staging;

pub use listing::{Purge, Removal, list, select_for_purge};
pub use plan::Restored;
pub use removals::Selection;
pub use restoring::{Options, restore};
pub(crate) use staging::STAGING;
