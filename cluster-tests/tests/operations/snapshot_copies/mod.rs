//! Compares, clones, rolls back, sends and receives snapshots with `cairnctl`.

mod clones;
mod transfers;
mod trees;
