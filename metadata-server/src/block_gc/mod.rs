//! Which blocks may be deleted, as the replicated state sees it: pure functions, checked as a model
//! in `cluster-tests/tests/in_process/models/block_gc`. No tokio, clock, randomness or hash-map order.
//! `docs/design/chunk-store-and-gc.md` describes the whole; a chunk server's half decides about single replicas.
//!
//! Promise: as long as a commit is judged by [`may_refer`], blocks are condemned by
//! [`Watermark::condemn`] and chunk servers keep their half, a block that a file refers to stays on a
//! write quorum of its owners, however late a put, a commit, a copy or a delete arrives.

mod verdict;
mod watermark;

pub use verdict::{Verdict, may_refer};
pub use watermark::Watermark;
