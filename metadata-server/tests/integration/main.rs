//! Placement, the Raft group and the metadata service, tested through their public interfaces.

mod addresses;
mod migration;
mod migration_released;
mod placement;
mod raft_catch_up;
mod raft_fairness;
mod raft_group;
mod raft_lineage;
mod raft_moves;
mod raft_past;
mod raft_progress;
mod raft_readiness;
mod raft_support;
mod raft_timing;
mod service;
mod slow_machine;
