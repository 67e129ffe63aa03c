//! The leader's side of defragmentation (`docs/design/defragmentation.md`).

mod new_blocks;
mod pace;
pub(crate) mod progress;
pub(crate) mod status;
pub(crate) mod worker;
