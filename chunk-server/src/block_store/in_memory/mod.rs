//! A disk and an index in memory, which tests and the simulator can crash and make fail.

mod disk;
mod file;
mod index;

pub use disk::{FaultyDisk, Operation};
pub use index::ForgetfulIndex;
