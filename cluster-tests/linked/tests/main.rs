//! The tests that link a library of the product, and also need root, a mount or all of the programs.

mod command_lines;
mod direct_io;
mod encryption;
mod failed_writeback;
mod file_systems;
mod generated_namespace;
pub mod generator;
mod kernel_races;
mod library;
mod notifications;
mod support_kernel;
mod test_timeouts;
