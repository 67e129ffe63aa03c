//! Follows the changes of a directory, as the differences between successive snapshots (`docs/design/watch.md`).

mod batch;
mod error;
mod exclusion;
mod feed;
mod hidden;
mod position;
mod source;

pub use batch::Batch;
pub use error::WatchError;
pub use exclusion::Exclusion;
pub use feed::{Feed, Options};
pub use position::{Point, Position, Store};
pub use source::TemporarySnapshots;
