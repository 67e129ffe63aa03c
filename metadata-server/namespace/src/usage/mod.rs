//! The usage of directories, and their quotas. See `docs/design/quotas.md`.

pub(super) mod charges;
pub mod owners;
pub mod reports;
pub(super) mod rows;
mod totals;
pub(super) mod walks;
