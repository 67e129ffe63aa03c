//! A state machine in memory and other helpers, for the tests of this crate and of the crates above it.
#![allow(missing_docs, clippy::new_without_default, reason = "only tests use these items")]

pub mod builders;
pub mod generated;
pub mod machine;
pub mod scans;
