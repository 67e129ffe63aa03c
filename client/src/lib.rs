//! The Cairn client as a library. The library implements the file system without FUSE or a kernel, so that
//! `cairn-mount` and other programs can share the implementation. Requests pass through the layers in one direction
//! only: file system → open files and leases → blocks → backend → cluster.

pub mod api;
pub mod backend;
pub mod blocks;
pub mod calls;
pub mod cluster;
pub mod disk_cache;
pub mod filesystem;
pub mod handover;
pub mod kernel;
pub mod lease;
pub mod lease_manager;
pub mod lifecycle;
pub mod lock_table;
mod loss_reports;
pub mod open_files;
#[cfg(test)]
mod samples;
pub mod settings;
pub mod snapshots;
pub mod xattrs;
