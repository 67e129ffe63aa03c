//! This machine's programs, systemd units, directories, mounts and addresses.

pub(crate) mod backup_output;
pub(crate) mod cairn_mounts;
pub(crate) mod directories;
pub(crate) mod programs;
pub(crate) mod server_address;
pub(crate) mod units;
