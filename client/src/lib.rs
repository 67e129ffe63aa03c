//! The Cairn client as a library. The library implements the file system without FUSE or a kernel, so that
//! `cairn-mount` and other programs can share the implementation. Requests pass through the layers in one direction
//! only: file system → open files and leases → blocks → backend → cluster.

pub mod api;
pub mod backend;
pub mod blocks;
pub mod cache_attributes;
pub mod cache_choice;
pub mod chosen_root;
pub mod cluster;
pub mod detached_call;
pub mod disk_cache;
pub mod errno;
pub mod extent_page;
pub mod filesystem;
pub mod handover;
pub mod kernel_caches;
pub mod kernel_timeouts;
pub mod lease;
pub mod lease_manager;
pub mod lock_table;
mod loss_reports;
pub mod on_behalf_of;
pub mod open_files;
pub mod origin;
pub mod release_task;
#[cfg(test)]
mod samples;
pub mod serving;
pub mod settings;
pub mod snapshots;
pub mod startup;
mod xattr_names;
