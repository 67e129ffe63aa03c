//! A snapshot on disk. `snapshots/NAME/` contains `db/`, which is a checkpoint of the state engine, and `META`, which
//! is written last and durably. A directory without `META` was left by a crash and is removed at the next start. The
//! files of a snapshot never change, so table files are shared through hard links.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_runtime::{durable_file, page_cache};

use super::damage::within;
use super::log::record;
use super::types::SnapshotMeta;

const META_FILE: &str = "META";
const DATABASE_DIRECTORY: &str = "db";

/// A snapshot that is complete or is being received. Its files are kept as long as this value exists.
#[derive(Debug)]
pub struct SnapshotDirectory {
    path: PathBuf,
    meta: SnapshotMeta,
    doomed: AtomicBool,
}

impl SnapshotDirectory {
    /// Creates an empty directory for a new snapshot. The directory is removed if the value is dropped before
    /// [`Self::complete`].
    pub(super) fn create(path: PathBuf, meta: SnapshotMeta) -> io::Result<Self> {
        std::fs::create_dir(&path).map_err(|e| within(&path, &e))?;
        Ok(Self { path, meta, doomed: AtomicBool::new(true) })
    }

    /// Opens an existing snapshot. Returns `None` if the snapshot is incomplete.
    pub(super) fn open(path: PathBuf) -> io::Result<Option<Self>> {
        let bytes = match durable_file::read_settled(&path.join(META_FILE)) {
            Ok(bytes) => bytes,
            Err(e) if e.is_not_found() => return Ok(None),
            Err(e) => return Err(io::Error::other(e)),
        };
        let meta = record::decode(META_FILE.as_bytes(), &bytes).map_err(|e| within(&path, &e))?;
        page_cache::settle_folder(&path.join(DATABASE_DIRECTORY))?;
        Ok(Some(Self { path, meta, doomed: AtomicBool::new(false) }))
    }

    /// Writes `META`, after which the snapshot survives a restart. The other files must already be durable.
    pub(super) fn complete(self, meta: SnapshotMeta) -> io::Result<Arc<Self>> {
        let bytes = record::encode(META_FILE.as_bytes(), &meta)?;
        durable_file::write(&self.path.join(META_FILE), &bytes).map_err(io::Error::other)?;
        if let Some(parent) = self.path.parent() {
            durable_file::sync_directory(parent).map_err(io::Error::other)?;
        }
        self.doomed.store(false, Ordering::Release);
        Ok(Arc::new(Self { path: self.path.clone(), meta, doomed: AtomicBool::new(false) }))
    }

    /// Returns the metadata of the snapshot.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the path of the snapshot directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory that contains the engine's files.
    pub fn database(&self) -> PathBuf {
        self.path.join(DATABASE_DIRECTORY)
    }

    /// Marks the snapshot as obsolete. Its files are removed when the last reference to the snapshot is dropped.
    pub(super) fn retire(&self) {
        // Remove `META` first, so that the remains of an interrupted removal cannot be mistaken for a snapshot.
        if let Err(error) = durable_file::remove(&self.path.join(META_FILE)) {
            tracing::warn!(%error, "cannot remove an old snapshot");
        }
        self.doomed.store(true, Ordering::Release);
    }
}

impl Drop for SnapshotDirectory {
    fn drop(&mut self) {
        if self.doomed.load(Ordering::Acquire)
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            tracing::warn!(folder = %self.path.display(), %error, "cannot remove an old snapshot");
        }
    }
}

/// Durably copies a file or a directory of the databases. Table files never change, so they are hard-linked where
/// possible.
pub(super) fn copy_database(from: &Path, to: &Path) -> io::Result<()> {
    copy(from, to)?;
    to.parent().map_or(Ok(()), durable_file::sync_directory).map_err(io::Error::other)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        std::fs::create_dir(to).map_err(|e| within(to, &e))?;
        for entry in std::fs::read_dir(from).map_err(|e| within(from, &e))? {
            let name = entry?.file_name();
            // Closing any descriptor of this file would release the lock on the database.
            if name != "LOCK" {
                copy(&from.join(&name), &to.join(&name))?;
            }
        }
    } else if from.extension().is_some_and(|extension| extension == "sst") && std::fs::hard_link(from, to).is_ok() {
        return Ok(());
    } else {
        std::fs::copy(from, to).map_err(|e| within(from, &e))?;
    }
    File::open(to).and_then(|copied| copied.sync_all()).map_err(|e| within(to, &e))
}

/// Returns the BLAKE3 hash of a file that was just opened.
pub(super) fn hash_file(file: &File) -> io::Result<[u8; 32]> {
    Ok(*blake3::Hasher::new().update_reader(file)?.finalize().as_bytes())
}
