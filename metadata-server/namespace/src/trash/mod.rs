//! Reads the trash, which keeps removed names and their inodes for some time. See `docs/design/trash.md`.

pub(crate) mod exclusion;
pub(crate) mod index;
mod older;
mod queues;
mod reads;
mod requests;
mod search;
mod shown;
mod small_tree;
pub mod sources;
pub mod victims;
mod viewer;

pub use exclusion::exclusions;
pub use index::{SHORT_KEEP_S, SHORT_LIFE_S, exists, holds, is_due, summary};
pub use older::older;
pub use reads::{may_read, settings};
pub use requests::answer;
pub use shown::{WithRemoved, is_browsable};
pub use viewer::Viewer;
