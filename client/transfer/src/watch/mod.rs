//! Follows the changes of a directory, as the differences between successive snapshots (`docs/design/watch.md`).

mod batch;
mod error;
mod feed;
mod position;
mod source;
mod unfinished;

pub use batch::Batch;
pub use error::WatchError;
pub use feed::{Feed, Options};
pub use position::{Point, Position, Store};
pub use source::TemporarySnapshots;
