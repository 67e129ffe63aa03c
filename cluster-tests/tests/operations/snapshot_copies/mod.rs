//! Compares, clones, rolls back, sends and receives snapshots with `cairnctl`.
