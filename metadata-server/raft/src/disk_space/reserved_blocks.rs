//! Counts the blocks that ext4 reserves for root as free if this process is known to have them. Otherwise a server that
//! works on a disk that `df` shows as full would be below its floor.

use std::path::Path;

use rustix::fs::StatVfs;
use rustix::thread::{CapabilitySet, capabilities};

/// The `f_type` of ext4.
const EXT4: rustix::fs::FsWord = 0xEF53;
/// The inode number of the initial user namespace. The capabilities of another one give no access to the reserve.
const INITIAL_USER_NAMESPACE: u64 = 0xEFFF_FFFD;
/// The most blocks that ext4 keeps for itself, even from root.
const INTERNAL_BLOCKS: u64 = 4096;

/// Returns the number of blocks that this process can fill on the file system of `path`.
pub(super) fn free_blocks(path: &Path, space: &StatVfs) -> u64 {
    let has_reserve = is_privileged() && rustix::fs::statfs(path).is_ok_and(|stat| stat.f_type == EXT4);
    if has_reserve { with_reserve(space.f_bavail, space.f_bfree) } else { space.f_bavail }
}

fn with_reserve(available: u64, free: u64) -> u64 {
    available.max(free.saturating_sub(INTERNAL_BLOCKS))
}

fn is_privileged() -> bool {
    rustix::process::geteuid().is_root()
        && capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE))
        && rustix::fs::stat("/proc/self/ns/user").is_ok_and(|stat| stat.st_ino == INITIAL_USER_NAMESPACE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_blocks_that_ext4_keeps_for_itself_are_never_free() {
        assert_eq!([0, 4096, 4097, 50_000].map(|free| with_reserve(0, free)), [0, 0, 1, 45_904]);
        assert_eq!(with_reserve(1000, 1800), 1000, "a small disk keeps fewer");
    }
}
