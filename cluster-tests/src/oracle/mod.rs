//! Test oracles, which check a file system's behavior independently of its implementation. They know POSIX and what a
//! test has written, but nothing about clusters.

pub mod driver;
pub mod journal;
pub mod listing;
pub mod model;
pub mod slots;
pub mod tree;
