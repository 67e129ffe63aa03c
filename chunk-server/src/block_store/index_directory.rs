//! Manages the directory of a disk's index, and replaces a damaged index.
//!
//! An index that cannot be opened may still be intact. For example, the disk may be full, the process may lack file
//! descriptors, or the files may have the wrong owner. A rebuild takes as long as reading the whole disk, so an index
//! is replaced only if it is proven to be damaged. If the disk has space for two indexes, the damaged index is kept
//! until the new index is complete.

use std::path::{Path, PathBuf};

use cairn_proto::ids::DiskUuid;
use cairn_runtime::durable_file;

use super::index::Index;
use super::index_error::IndexError;

/// The location of the index.
pub(super) struct IndexDirectory {
    path: PathBuf,
    /// The location of a damaged index while its replacement is being built.
    damaged: PathBuf,
}

impl IndexDirectory {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), damaged: path.with_extension("damaged") }
    }

    /// Opens the index. If it is damaged, it is moved aside and replaced with an empty one.
    pub(super) fn open(&self, disk: DiskUuid) -> Result<Index, IndexError> {
        match Index::open(&self.path, disk) {
            Err(error) if error.proves_damage() => {
                self.set_aside(&error)?;
                Index::open(&self.path, disk)
            }
            Err(IndexError::Database(reason)) => Err(IndexError::Database(format!(
                "{reason}. The index may be intact, so it was kept. Fix the cause, and the server reopens the disk \
                 automatically. To rebuild the index from the blocks, delete {}",
                self.path.display()
            ))),
            opened => opened,
        }
    }

    /// Tries to remove the cause of an error, after the index has been closed. Returns whether the caller should try to
    /// open the index again.
    pub(super) fn repair(&self, error: &IndexError) -> Result<bool, IndexError> {
        if error.proves_damage() {
            self.set_aside(error)?;
            return Ok(true);
        }
        let has_room_to_make = matches!(error, IndexError::Full(_)) && self.damaged.exists();
        if has_room_to_make {
            tracing::warn!(
                folder = %self.damaged.display(),
                "deleting the damaged index to free space for the new one"
            );
            self.remove(&self.damaged)?;
        }
        Ok(has_room_to_make)
    }

    /// Deletes the damaged index, if there is one. Call this once the new index covers all segments.
    pub(super) fn is_complete(&self) {
        if let Err(error) = self.remove(&self.damaged) {
            tracing::warn!(%error, "cannot delete the damaged index, which has been replaced");
        }
    }

    fn set_aside(&self, error: &IndexError) -> Result<(), IndexError> {
        tracing::error!(%error, folder = %self.path.display(), "rebuilding the index from the segments");
        if self.damaged.exists() {
            // An earlier attempt has already moved the original index aside. The index that has just failed is
            // therefore an unfinished replacement. Delete the replacement, and keep the index that was moved aside.
            return self.remove(&self.path);
        }
        durable_file::rename(&self.path, &self.damaged).map_err(|error| IndexError::Database(error.to_string()))
    }

    fn remove(&self, directory: &Path) -> Result<(), IndexError> {
        match std::fs::remove_dir_all(directory) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(IndexError::Database(format!("cannot delete {}: {error}", directory.display())))
            }
            _ => Ok(()),
        }
    }
}
