//! The cache on a client's disk, with real mounts, gateways and `cairnctl cache`.

mod bad_disks;
mod options;
mod sharing;
pub(crate) mod support;
mod warming;
