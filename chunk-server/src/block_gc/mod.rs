//! The garbage collection rules of a chunk server, which define how a put, a repair copy and a delete change a replica.
//! The rules are pure functions. The block store's index applies them, and a model checks them
//! (`cluster-tests/tests/in_process/models/block_gc`). `docs/design/chunk-store-and-gc.md` describes the whole
//! protocol.
//!
//! Durability: a step is complete only when its result is on stable storage, whether the step writes data or only
//! raises a replica's generation. The server must not respond before the step is complete.

mod replica;

pub use replica::{Replica, Step};
