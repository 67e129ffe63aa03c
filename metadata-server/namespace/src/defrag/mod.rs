//! The state machine's side of defragmentation (`docs/design/defragmentation.md`). [`queue`] records what may need to
//! be rewritten, [`step`] decides what is worth rewriting, and a [`recipe`] describes one new block. Ranges
//! that snapshots share are [`deferred`].

pub mod deferred;
pub mod queue;
pub mod recipe;
pub mod step;
