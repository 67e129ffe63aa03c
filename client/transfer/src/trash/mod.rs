//! Lists the trash, selects what to purge, and restores from it (`docs/design/trash.md`). All paths start at the
//! client's root, and may lead through removed directories.
//!
//! `contents` reads the entries below a path, `removals` groups and selects them without the leftovers of programs,
//! `plan` compares the selection with the live directories, `builder` fills the gaps by way of `staging`, and
//! `left_out` lists the rest.

mod builder;
mod contents;
mod exposure;
mod left_out;
mod listing;
mod neighbors;
mod plan;
mod removals;
mod restoring;
mod staging;

pub use left_out::{LeftOut, Reason};
pub use listing::{Purge, Removal, list, select_for_purge};
pub use neighbors::Neighbors;
pub use plan::Restored;
pub use removals::Selection;
pub use restoring::{Options, restore};
pub(crate) use staging::STAGING;
