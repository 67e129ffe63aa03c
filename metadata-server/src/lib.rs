//! The metadata server. It replicates directory entries, inodes, extent maps, sessions and the cluster map with Raft.
//!
//! A write passes through the layers service → leader → raft → namespace → storage. The server never handles file data
//! above the inline limit. `namespace`, `placement`, `lease`, `write_reserve` and `block_gc` are pure: they do not
//! depend on tokio, a clock, randomness or the iteration order of a hash map.

pub mod arguments;
mod leader;
pub mod lease;
pub mod lock_queue;
pub mod placement;
pub mod program;
pub mod service;
#[cfg(test)]
mod tests;
pub mod write_reserve;

pub use cairn_meta_namespace::{self as namespace, block_gc, storage};
pub use cairn_meta_raft as raft;
use cairn_meta_raft::{errors, stalls};
