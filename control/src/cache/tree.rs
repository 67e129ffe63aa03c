//! A file or a directory on a mount that has a disk cache, and the walk over the files below it.

use std::collections::HashSet;
use std::fs::{self, Metadata};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client::disk_cache::CacheStatus;
use cairn_client::xattrs::cache_attributes::{NO_CACHE, PREFIX, STATE, STATE_BYTES};
use cairn_runtime::mount_table;
use rustix::io::Errno;
use serde::de::DeserializeOwned;

use crate::error::{ControlError, FileContext};
use crate::system::cairn_mounts::is_cairn;

/// What a walk finds at a path: the length of a regular file, or an error.
pub(super) type Found = (PathBuf, io::Result<u64>);

/// A path that the user has named.
pub(super) struct Tree {
    /// The canonical path.
    pub(super) root: PathBuf,
    /// The state of the cache when the command began.
    pub(super) state: CacheStatus,
    mount_points: HashSet<PathBuf>,
}

impl Tree {
    /// Checks that the path is on a mount with a disk cache.
    pub(super) fn open(path: &Path) -> Result<Self, ControlError> {
        let root = path.canonicalize().doing("find", path)?;
        let found = root.metadata().doing("find", path)?;
        let mounts = mount_table::all().doing("read", mount_table::PATH)?;
        let refuse = |reason| Err(ControlError::unusable(path, reason));
        if !is_cairn(found.dev()) {
            return refuse("it is not on a Cairn mount. Name a file or a directory of a mount that has a disk cache");
        }
        if !found.is_file() && !found.is_dir() {
            return refuse("it is neither a regular file nor a directory");
        }
        let state = match attribute(&root, STATE, &mut vec![0; STATE_BYTES]) {
            Ok(state) => state,
            Err(NO_CACHE) => {
                return refuse("its mount has no disk cache. Mount it with the options cache_dir and cache_size");
            }
            Err(error) => return Err(io::Error::from(error)).doing("read", path),
        };
        Ok(Self { root, state, mount_points: mounts.into_iter().map(|mount| mount.path).collect() })
    }

    /// Returns the current state of the cache, or the first one if the path has vanished.
    pub(super) fn current_state(&self) -> CacheStatus {
        attribute(&self.root, STATE, &mut vec![0; STATE_BYTES]).unwrap_or_else(|_| self.state.clone())
    }

    /// Visits each regular file once. All files of a directory follow each other in the order of its listing, because
    /// the client fetches their extents page by page. Listings never contain the directory of snapshots.
    pub(super) fn walk(&self, mut visit: impl FnMut(Found) -> ControlFlow<()>) -> ControlFlow<()> {
        let (mut directories, mut linked) = (Vec::new(), HashSet::new());
        let mut meet = |path: PathBuf, found: io::Result<Metadata>, directories: &mut Vec<PathBuf>| match found {
            Ok(found) if found.is_dir() => {
                directories.push(path);
                ControlFlow::Continue(())
            }
            Ok(found) if found.is_file() && (found.nlink() == 1 || linked.insert(found.ino())) => {
                visit((path, Ok(found.len())))
            }
            Err(error) if path == self.root || !has_vanished(&error) => visit((path, Err(error))),
            Ok(_) | Err(_) => ControlFlow::Continue(()),
        };
        meet(self.root.clone(), self.root.symlink_metadata(), &mut directories)?;
        while let Some(directory) = directories.pop() {
            let entries = match fs::read_dir(&directory) {
                Ok(entries) => entries,
                Err(error) => {
                    meet(directory, Err(error), &mut directories)?;
                    continue;
                }
            };
            for entry in entries {
                match entry {
                    Ok(entry) if self.mount_points.contains(&entry.path()) => {}
                    Ok(entry) => meet(entry.path(), entry.metadata(), &mut directories)?,
                    Err(error) => {
                        meet(directory, Err(error), &mut directories)?;
                        break;
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }
}

/// Reads one of the cache's attributes.
pub(super) fn attribute<T: DeserializeOwned>(path: &Path, name: &str, buffer: &mut [u8]) -> Result<T, Errno> {
    let length = rustix::fs::lgetxattr(path, format!("{PREFIX}{name}"), &mut *buffer)?;
    serde_json::from_slice(&buffer[..length]).map_err(|_| Errno::PROTO)
}

/// Returns whether an error means that a file was removed, or replaced with something that has no data.
pub(super) fn has_vanished(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::STALE | Errno::NOTDIR | Errno::NODATA))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_finishes_each_directory_and_skips_links_mounts_and_removed_files() {
        let scratch = tempfile::tempdir().unwrap();
        let at = |name: &str| scratch.path().join(name);
        for directory in ["inner", "mounted", "removed"] {
            fs::create_dir(at(directory)).unwrap();
        }
        for (file, length) in [("a", 1), ("inner/b", 2), ("mounted/c", 3), ("removed/d", 4), ("z", 1)] {
            fs::write(at(file), vec![0; length]).unwrap();
        }
        fs::hard_link(at("a"), at("inner/again")).unwrap();
        std::os::unix::fs::symlink("mounted", at("link")).unwrap();
        let tree = Tree { root: at(""), state: CacheStatus::default(), mount_points: [at("mounted")].into() };
        let mut lengths = Vec::new();
        let _ = tree.walk(|(_, length)| {
            lengths.push(length.unwrap());
            if lengths.len() == 2 {
                fs::remove_dir_all(at("removed")).unwrap();
            }
            ControlFlow::Continue(())
        });
        assert_eq!(lengths, [1, 1, 2]);
    }
}
