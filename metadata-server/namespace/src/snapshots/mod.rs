//! Snapshots of directories. A snapshot is a commit sequence. Before a command replaces or deletes a record that a
//! snapshot needs, `history` copies the record to the history of the snapshot's directory. `coverage` finds these
//! directories, and [`SnapshotView`] combines live records and old versions into the state at the time of a snapshot.
//! The rules are explained in `docs/design/snapshots.md`.

pub mod activity;
pub mod catalog;
pub mod changes;
pub(super) mod coverage;
pub(super) mod history;
pub mod kept;
pub mod reads;
pub mod received;
pub mod release_step;
mod subtree_cache;
mod view;

pub use subtree_cache::SubtreeCache;
pub use view::SnapshotView;
