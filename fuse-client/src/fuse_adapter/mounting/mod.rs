//! Sets up the connection to the kernel, watches it, and ends it.

pub(super) mod abilities;
mod kernel_release;
pub mod mount;
pub(super) mod mount_call;
pub mod mount_point;
pub(super) mod readers;
pub mod remounts;
pub(super) mod unmounting;
