//! Locks a directory by calling flock(2) on a file named `lock` in it. The kernel releases the lock when the process
//! exits, even after a crash.

use std::fs::{File, OpenOptions};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::FlockOperation;

use super::DirectoryError;

/// How long to wait for the lock. A process that was just killed may take a moment to release it.
const WAIT: Duration = Duration::from_millis(500);
/// The interval between attempts to take the lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A directory lock, which is held until this value is dropped.
#[derive(Debug)]
pub(super) struct DirectoryLock(#[allow(dead_code, reason = "the descriptor holds the lock")] File);

impl DirectoryLock {
    /// Locks an existing directory. Fails if another process holds the lock.
    pub(super) fn take(directory: &Path) -> Result<Self, DirectoryError> {
        let path = directory.join("lock");
        let io = |error| DirectoryError::Io { action: "lock", path: path.clone(), error };
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path).map_err(io)?;
        let began = Instant::now();
        loop {
            match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Self(file)),
                Err(rustix::io::Errno::WOULDBLOCK) if began.elapsed() < WAIT => std::thread::sleep(RETRY_INTERVAL),
                Err(rustix::io::Errno::WOULDBLOCK) => {
                    return Err(DirectoryError::Locked { path: directory.to_path_buf() });
                }
                Err(error) => return Err(io(error.into())),
            }
        }
    }
}
