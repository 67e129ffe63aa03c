//! The garbage collection rules of a chunk server. They define how a replica changes when a client stores the block,
//! when repair copies it, and when the leader deletes it. The rules are pure functions. The block store's index applies
//! them, and a model checks them (`cluster-tests/models/tests/block_gc`).
//! `docs/design/chunk-store-and-gc.md` describes the whole protocol.
//!
//! Durability: a step is complete only when its result is on stable storage, whether the step writes data or only
//! raises a replica's generation. The server must not respond before the step is complete.

mod replica;

pub use replica::{Replica, Step};
