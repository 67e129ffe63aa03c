//! Lists the trash, selects what to purge, and restores from it (`docs/design/trash.md`). All paths start at the
//! client's root, and may lead through removed directories.
//!
//! `contents` reads the entries below a path, `removals` groups and selects them without the leftovers of programs,
//! `plan` compares the selection with the live directories, `builder` fills the gaps by way of `staging`, and
//! `left_out` lists the rest. Where a path has too many entries, `search` lets the leader select them.

mod builder;
mod contents;
mod exposure;
mod left_out;
mod lines;
mod listing;
mod neighbors;
mod period;
mod plan;
mod removals;
mod restoring;
mod search;
mod staging;

pub use left_out::{LeftOut, Reason};
pub use lines::{Filter, Removal, list};
pub use listing::{Purge, select_for_purge};
pub use neighbors::Neighbors;
pub use plan::Restored;
pub use removals::Selection;
pub use restoring::{Options, restore};
pub use search::Moment;
pub(crate) use staging::STAGING;
