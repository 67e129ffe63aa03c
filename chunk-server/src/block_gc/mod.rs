//! Garbage collection's rules on a chunk server: what a put, a copy and a delete make of a replica. Pure: the
//! block store's index carries them out, and a model checks them (`cluster-tests/tests/in_process/models/block_gc`).
//! `docs/design/chunk-store-and-gc.md` describes the whole.
//!
//! Durability: a step is finished only when it is on stable storage, a raised generation like bytes.
//! No answer before.

mod replica;

pub use replica::{Replica, Step};
