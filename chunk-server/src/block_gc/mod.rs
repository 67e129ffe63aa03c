//! The garbage collection rules of a chunk server, which define how a put, a repair copy and a delete change a replica.
//! The rules are pure functions. The block store's index applies them, and a model checks them
//! (`cluster-tests/tests/in_process/models/block_gc`). `docs/design/chunk-store-and-gc.md` describes the whole
//! protocol.
//!
//! Durability: a step is complete only when its result is on stable storage, whether it writes data or only raises a
//! generation. The server must not respond before that.

mod replica;

pub use replica::{Replica, Step};
