//! `cairn-mount`, the client that presents a cluster as a POSIX file system. Requests pass through the layers in one
//! direction only: adapter → file system → open files and leases → blocks → backend. The file system layer does not
//! depend on the kernel, so tests can run it without one.

mod access_times;
pub mod arguments;
pub mod backend;
pub mod background;
pub mod blocks;
pub mod chosen_root;
pub mod errno;
pub mod extent_page;
pub mod filesystem;
pub mod fuse_adapter;
pub mod kernel_caches;
pub mod lease;
pub mod lease_book;
pub mod lifetime;
pub mod lock_book;
pub mod mount_helper;
pub mod mount_table;
mod on_behalf_of;
pub mod open_files;
pub mod operation_log;
pub mod outlive;
pub mod protected_directory;
pub mod recent_recalls;
pub mod serving;
pub mod settings;
pub mod startup;
