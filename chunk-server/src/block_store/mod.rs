//! Stores blocks on disks. Requests pass from the service through the block store to a disk. The block store knows
//! nothing about network messages, partition tables or other servers.
//!
//! There is one [`DiskStore`] per disk. Its parts are, from the bottom up:
//!
//! - [`disk`] is the interface to a disk, and [`file_disk`] is the real implementation, with `direct_io` for large
//!   writes.
//! - [`record`] defines the on-disk format, `record_body` finds data in a record, and [`scan`] iterates over records.
//! - [`index`] maps blocks to records, and `index_directory` keeps a damaged index until it has been rebuilt.
//! - [`recovery`] brings the index up to date with the segments after a crash.
//! - `committer`, which runs on the thread of `writer`, is the only code that appends records.
//! - `reader` verifies the data that it reads, and `scrub` searches for corruption.
//! - `client_reads` serves clients, which verify the data themselves, with proofs from `proof_tree`.
//! - `queues` limits the work that waits for the disk, with `fair_permits`, and `activity` notices a stall.
//!
//! Durability: the segments are authoritative, and a record is durable once its fdatasync has returned. The index is
//! updated afterwards.

mod activity;
mod admission;
mod client_read_state;
mod client_reads;
mod commit_order;
mod committer;
mod dead_records;
mod direct_io;
pub mod disk;
mod fair_permits;
pub mod file_disk;
mod free_space;
pub mod health;
pub mod health_reports;
#[cfg(feature = "in-memory")]
pub mod in_memory;
pub mod index;
pub mod index_database;
mod index_directory;
mod index_edit;
pub mod index_entry;
pub mod index_error;
mod index_flushes;
mod index_listing;
mod index_state;
mod leftovers;
mod maintenance;
mod occupancy;
pub mod options;
pub mod prepared;
pub mod progress;
mod proof_tree;
mod queues;
mod reader;
mod reclaim;
mod reclaim_pace;
pub mod record;
mod record_body;
pub mod recovery;
mod rewrite;
pub mod scan;
mod scrub;
mod scrub_pace;
mod segment_usage;
pub mod segments;
mod shared;
pub mod store;
mod sync_times;
mod writer;

pub use client_reads::ClientReads;
pub(crate) use fair_permits::Peer;
pub use index_listing::HeldRecord;
pub use options::StoreOptions;
pub use prepared::PreparedBlock;
pub use progress::Progress;
pub(crate) use queues::{DiskQueues, QueueError};
pub use reader::{Accepted, ReadOutcome};
pub use store::{DiskStore, StoreError, StoreReport, StoreUsage};
