//! The ordered key-value store below the state machine. The namespace reads through [`ReadView`] and collects its
//! changes in a [`Transaction`]. A [`StorageEngine`] (RocksDB, or [`memory`] in tests and simulation)
//! commits the changes atomically together with the applied index. Scans skip over deleted keys (`skipping_scan`).

mod background;
pub mod empty_ranges;
pub mod engine;
pub mod memory;
pub mod read_view;
pub mod scan_range;
pub mod skipping_scan;
pub mod transaction;

pub use background::{in_background, is_background};
pub use engine::{Mark, OpenEngine, StorageEngine};
pub use memory::MemoryEngine;
pub use read_view::{ReadView, StorageError, Visit};
pub use transaction::Transaction;
