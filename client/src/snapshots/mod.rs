//! Reads snapshots of directories (`docs/design/snapshot-reads.md`). A snapshot never changes, so this module uses no
//! lease, registers no open file and records no access time.
//!
//! [`SnapshotReader`] reads an inode of a snapshot through one session. [`SnapshotTree`] presents the snapshots below
//! `.snapshots` directories, with inode numbers and handles for a kernel, and outlives sessions.
//!
//! The same code serves `.cairn-trash`, for which a reserved snapshot ID stands. The trash does change, so none of its
//! names and attributes are cached.

mod file;
mod listing;
mod reader;
mod tags;
mod trash;
mod tree;
mod xattr_kinds;

pub use file::SnapshotFile;
pub use listing::SnapshotEntry;
pub use reader::SnapshotReader;
pub(crate) use reader::StoreLog;
pub use tags::{Node, is_tagged, owner_of_snapshots};
pub use tree::{Access, Located, RESERVED_NAMES, SnapshotTree, is_reserved};
