//! Garbage collection. It removes the extents of deleted files, and deletes the blocks that no file references.

pub(crate) mod collection;
pub(crate) mod collector;
pub(crate) mod condemned_batches;
pub(crate) mod disk_check;
pub(crate) mod garbage;
pub(crate) mod inventory;
mod inventory_schedule;
