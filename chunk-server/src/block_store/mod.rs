//! Blocks on disks. Requests go service → block store → disk; nothing here knows of messages of the
//! network, of tables or of other servers.
//!
//! One [`DiskStore`] a disk. Its parts, from the disk up: [`disk`] is the seam and [`file_disk`] the
//! real disk; [`record`] is the format; [`scan`] walks records; [`index`] says where a block is;
//! `index_folder` keeps a damaged one until another is built; [`recovery`] brings the index up to the
//! segments after any crash; `committer` on the `writer`'s
//! thread is the only code that writes; `reader` verifies what it reads; `scrub` looks for rot.
//!
//! Durability: segments are the truth, and a record counts from its fdatasync on. The index follows.

mod committer;
mod dead_records;
pub mod disk;
pub mod file_disk;
pub mod health;
pub mod health_reports;
pub mod index;
pub mod index_database;
mod index_edit;
pub mod index_entry;
pub mod index_error;
mod index_flushes;
mod index_folder;
mod index_listing;
mod index_state;
mod leftovers;
mod maintenance;
mod occupancy;
pub mod options;
pub mod prepared;
pub mod progress;
mod reader;
mod reclaim;
mod reclaim_pace;
pub mod record;
pub mod recovery;
mod rewrite;
mod room;
pub mod scan;
mod scrub;
mod segment_usage;
pub mod segments;
mod shared;
pub mod store;
mod sync_times;
mod writer;

pub use index_listing::HeldRecord;
pub use options::StoreOptions;
pub use prepared::PreparedBlock;
pub use progress::Progress;
pub use reader::ReadOutcome;
pub use store::{DiskStore, StoreError, StoreReport, StoreUsage};
