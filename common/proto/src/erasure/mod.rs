//! Erasure coding: how a block is divided into shards, and how it is restored from them. The module performs no I/O.
//!
//! The verification groups of a block are divided evenly among its data shards, so each data shard is a contiguous
//! range of the block. The parity shards cover the plain bytes of the data shards, padded with zeros to equal lengths.
//! Every shard also carries all chaining values of its block, so that any data can be verified against the block hash.

mod restore;
mod shard;
mod stripe;
#[cfg(test)]
mod tests;

pub use restore::{Restored, ShardWindow, restore};
pub use shard::Shard;
pub use stripe::Stripe;
