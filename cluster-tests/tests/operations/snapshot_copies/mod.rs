//! Compares, clones, rolls back, sends and receives snapshots with `cairnctl`.

mod clones;
mod outcomes;
mod transfers;
pub(crate) mod trees;
mod watch;
mod watch_figures;
