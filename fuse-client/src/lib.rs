//! `cairn-mount`, which presents the file system of `cairn_client` to the kernel through FUSE. This crate also contains
//! the command line and the helper that `mount` and `umount` call.

pub mod allocator;
pub mod arguments;
pub mod background;
pub mod fuse_adapter;
pub mod handover_socket;
pub mod mount_helper;
pub mod own_command;
pub mod program;
pub mod protected_directory;
pub mod recovery_directory;
pub mod signals;
pub mod supervisor;
