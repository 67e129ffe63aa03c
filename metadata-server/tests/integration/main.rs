//! Placement, the Raft group and the metadata service, tested through their public interfaces.

mod placement;
mod raft_group;
mod raft_past;
mod raft_support;
mod service;
mod slow_machine;
