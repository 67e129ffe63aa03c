//! The role `controller`, which creates, expands and deletes volumes and snapshots. All its state is in the cluster.

mod capacity;
mod create;
mod delete;
mod mark;
mod parameters;
mod service;
mod snapshots;
mod state;
mod trash;

pub(crate) use service::start;
