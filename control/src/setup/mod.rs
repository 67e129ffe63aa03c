//! The commands that create a cluster and add this machine to one.

mod chunk_probe;
pub(crate) mod cluster;
mod create;
mod installation;
pub(crate) mod join;
mod join_mount;
mod join_plan;
mod machine;
mod preflight;
pub(crate) mod token_source;
