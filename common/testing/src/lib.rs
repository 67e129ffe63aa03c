//! What the tests of all crates share. No program links this crate.

pub mod file_damage;
mod own_process;
mod size;

pub use own_process::passed_in_own_process;
pub use size::{FULL, LONG, scale, size};
