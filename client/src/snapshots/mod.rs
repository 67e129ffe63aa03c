//! Reads snapshots of directories (`docs/design/snapshot-reads.md`). A snapshot never changes, so this module uses no
//! lease, registers no open file and records no access time.
//!
//! [`SnapshotReader`] reads an inode of a snapshot through one session. [`SnapshotTree`] presents the snapshots below
//! `.snapshots` directories, with inode numbers and handles for a kernel, and outlives sessions.

mod file;
mod listing;
mod reader;
mod tags;
mod tree;
mod xattr_kinds;

pub use file::SnapshotFile;
pub use listing::SnapshotEntry;
pub use reader::SnapshotReader;
pub use tags::{Node, TTL, is_tagged, owner_of_snapshots};
pub use tree::{Access, Located, SnapshotTree};
