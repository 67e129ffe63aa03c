//! The role `controller`, which creates, expands and deletes volumes and snapshots. All its state is in the cluster.

mod capacity;
mod create;
mod delete;
mod mark;
mod parameters;
mod removal;
mod service;
mod snapshots;
mod state;

pub(crate) use service::start;
