//! Checks and clears the directory of a cache. These calls block, and need no running client.

use std::io;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use super::disk::{Disk, SUBDIRECTORIES};
use super::ledger::Ledger;
pub use super::local_disk::DirectoryError;
use super::local_disk::LocalDisk;
use super::threads::spawn_apart;

/// How long a program waits for the disk of its cache when it starts.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// The files of a cache, and the space that they take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of files, each of which holds all or a part of one block.
    pub files: u64,
    /// The allocated bytes.
    pub bytes: u64,
}

/// Creates the directory of a cache if it is missing, and checks that it belongs to this user and has mode 0700. The
/// call returns within two seconds. Unless [`DirectoryError::is_configuration_error`] is true, the program should log
/// the error and start with the cache, which begins to work when its disk does.
pub fn prepare(directory: &Path) -> Result<(), DirectoryError> {
    let (path, (done, result)) = (directory.to_owned(), mpsc::channel());
    let check = move || _ = done.send(LocalDisk::new(path, true).attach().map(drop));
    spawn_apart("cache-check", check).map_err(|error| DirectoryError::io(directory, error))?;
    let silent = || DirectoryError::io(directory, io::Error::new(io::ErrorKind::TimedOut, "the disk does not respond"));
    result.recv_timeout(PREPARE_TIMEOUT).unwrap_or_else(|_| Err(silent()))
}

/// Counts the cached data in a directory, by listing all its files.
#[cfg(test)]
pub(super) fn usage(directory: &Path) -> Result<Usage, DirectoryError> {
    let disk = LocalDisk::existing(directory)?;
    let mut usage = Usage::default();
    for subdirectory in 0..SUBDIRECTORIES {
        for file in disk.list(subdirectory).map_err(|error| DirectoryError::io(directory, error))? {
            usage = Usage { files: usage.files + 1, bytes: usage.bytes + file.bytes };
        }
    }
    Ok(usage)
}

/// Removes the cached data in a directory, and returns what was removed. Clients may use the cache meanwhile. Files
/// that the cache has not created stay, and a directory that is not a cache is refused.
pub fn clear(directory: &Path) -> Result<Usage, DirectoryError> {
    let disk = LocalDisk::existing(directory)?;
    remove_all(&disk).map_err(|error| DirectoryError::io(directory, error))
}

fn remove_all(disk: &dyn Disk) -> io::Result<Usage> {
    let mut removed = Usage::default();
    for subdirectory in 0..SUBDIRECTORIES {
        // A missing ledger is left to the clients, because root may be clearing the cache of another user.
        let ledger = disk.lock_ledger(false)?.map(Ledger::read).transpose()?;
        for file in disk.list(subdirectory)? {
            disk.remove(file.name)?;
            removed = Usage { files: removed.files + 1, bytes: removed.bytes + file.bytes };
        }
        ledger.map(|mut ledger| ledger.set(subdirectory, 0)).transpose()?;
    }
    Ok(removed)
}
