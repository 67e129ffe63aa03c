//! Finds the socket on which the client of a mount listens for holders and successors.

use std::io;
use std::path::{Path, PathBuf};

use cairn_runtime::{lifetime, mount_table};

/// Returns the socket that the client of a user's mount has unless `--handover-socket` is given.
pub fn default_path(user: u32, device: &str) -> PathBuf {
    lifetime::path(user, device).with_extension("socket")
}

/// Returns `given`, or else the default socket of the mount at `mount_point`. Sends no request to the mount.
pub fn find(given: Option<&Path>, mount_point: &Path) -> io::Result<PathBuf> {
    if let Some(given) = given {
        return Ok(given.to_owned());
    }
    match mount_table::at(&mount_table::real_path(mount_point)?)? {
        Some(mount) if mount.is_cairn() => Ok(default_path(mount.user(), &mount.device)),
        _ => Err(io::Error::other("no Cairn file system is mounted there")),
    }
}
