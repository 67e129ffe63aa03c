//! The chunk server, which stores blocks by their BLAKE3 hash on one or more disks. It knows nothing about file names,
//! inodes or users. It deletes a replica only if the metadata leader orders it, or if the replica has moved to other
//! disks.
//!
//! The main modules are:
//!
//! - [`service`] handles requests, and [`block_store`] stores the blocks.
//! - [`report`] sends heartbeats to the metadata leader.
//! - [`re_replication`] fetches missing replicas from other servers.
//! - [`identity`] manages the data directory.
//! - [`disk_set`] holds all disks, [`opening`] opens them, and [`reopening`] reopens them after a failure.
//! - [`block_gc`] has the rules for deleting replicas, and [`collector`] has their state and background task.
//! - [`server`] assembles these parts.

pub mod arguments;
pub mod block_gc;
pub mod block_store;
pub mod collector;
pub mod disk_set;
pub mod identity;
pub mod opening;
pub mod program;
pub mod re_replication;
pub mod reopening;
pub mod report;
pub mod server;
pub mod service;
