//! Decides from the replicated state which blocks may be deleted. The functions are pure: they do not depend on tokio,
//! a clock, randomness or the iteration order of a hash map. The model in
//! `cluster-tests/models/tests/block_gc` checks them. The chunk servers implement the other half of the
//! protocol, which decides about individual replicas. `docs/design/chunk-store-and-gc.md` describes both halves.
//!
//! The protocol guarantees that every referenced block stays on a write quorum of its owners, no matter how late a put,
//! commit, copy or delete arrives. The guarantee has three conditions: every commit is checked with [`may_refer`],
//! blocks are condemned (marked for deletion) with [`Watermark::condemn`], and the chunk servers follow their half of
//! the protocol.

mod verdict;
mod watermark;

pub use verdict::{Verdict, may_refer};
pub use watermark::Watermark;
