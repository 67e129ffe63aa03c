//! The trash in a cluster of real processes.

mod browsing;
mod commands;
mod default;
mod failures;
mod programs;
mod search;
mod speed;
pub(crate) mod support;
