//! Runs the leader's background work. Each kind of work is a [`Worker`]. The [`Runner`] repeats the runs of all
//! workers, paces them, logs their errors, and records their status for `cairnctl workers`.
//!
//! To add a worker, implement the trait and add one line to the list in [`super::background`].

mod runner;
pub(crate) mod status;
#[cfg(test)]
mod tests;
mod thread;
mod worker;

pub(crate) use runner::Runner;
pub use thread::start_worker_thread;
pub(crate) use worker::{Failure, Next, Worker};
