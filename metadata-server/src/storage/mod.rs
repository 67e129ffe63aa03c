//! The ordered key-value store below the state machine. The namespace reads through [`ReadView`] and collects its
//! changes in a [`Transaction`]. A [`StorageEngine`] ([`rocksdb_engine`], or [`memory`] in tests and simulation)
//! commits the changes atomically together with the applied index. Scans skip over deleted keys (`skipping_scan`).

mod background;
mod empty_ranges;
pub mod engine;
pub mod memory;
#[cfg(test)]
mod model_tests;
pub mod read_view;
pub mod rocksdb_engine;
mod scan_range;
mod shared_empty_ranges;
mod skipping_scan;
#[cfg(test)]
pub(crate) mod test_support;
#[cfg(test)]
mod tombstone_tests;
pub mod transaction;

pub use background::in_background;
pub use engine::{Mark, OpenEngine, StorageEngine};
pub use memory::MemoryEngine;
pub use read_view::{ReadView, StorageError, Visit};
pub use rocksdb_engine::RocksEngine;
pub use transaction::Transaction;
