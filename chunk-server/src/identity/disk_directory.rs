//! A disk directory (`DiskDirectory`), which contains `disk.toml` with the disk's UUID, `segments/`, `index/`, a lock
//! file, and the file `seal` from the last clean stop. That file has one line with three numbers: the opening, and the
//! seconds and nanoseconds of the time.

use std::path::{Path, PathBuf};

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{ClusterId, DiskUuid, Incarnation};
use cairn_proto::protocol::chunk_control::Seal;
use cairn_runtime::durable_file;
use serde::{Deserialize, Serialize};

use super::DirectoryError;
use super::lock::DirectoryLock;

const VERSION: u32 = 1;
const SEAL_FILE: &str = "seal";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Text {
    version: u32,
    uuid: String,
    cluster: String,
    incarnation: String,
}

/// Identifies a disk, and the cluster and server to which the disk belongs. The server is identified by its
/// incarnation, which is the ID of its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DiskIdentity {
    pub(super) uuid: DiskUuid,
    pub(super) cluster: ClusterId,
    pub(super) incarnation: Incarnation,
}

/// A disk directory that this process has locked.
#[derive(Debug)]
pub struct DiskDirectory {
    path: PathBuf,
    _lock: DirectoryLock,
}

impl DiskDirectory {
    /// Locks an existing, formatted disk directory.
    pub(super) fn open(path: &Path) -> Result<Self, DirectoryError> {
        durable_file::create_private_directory(path)?;
        let directory = Self { path: path.to_path_buf(), _lock: DirectoryLock::take(path)? };
        durable_file::create_directory(&directory.segments())?;
        Ok(directory)
    }

    /// Formats an empty directory.
    pub(super) fn format(path: &Path, identity: &DiskIdentity) -> Result<Self, DirectoryError> {
        let directory = Self::open(path)?;
        let text = Text {
            version: VERSION,
            uuid: identity.uuid.to_string(),
            cluster: identity.cluster.to_string(),
            incarnation: identity.incarnation.to_string(),
        };
        let file = path.join("disk.toml");
        let text = toml::to_string(&text)
            .map_err(|error| DirectoryError::Broken { path: file.clone(), reason: error.to_string() })?;
        durable_file::write(&file, text.as_bytes())?;
        Ok(directory)
    }

    /// Returns the seal of the last clean stop. Without a readable one, the leader checks the disk.
    pub(crate) fn seal(&self) -> Option<Seal> {
        let text = durable_file::read_to_string(&self.path.join(SEAL_FILE)).ok()?;
        let mut fields = text.split_whitespace();
        let opening = fields.next()?.parse().ok()?;
        let heard = Timestamp { seconds: fields.next()?.parse().ok()?, nanos: fields.next()?.parse().ok()? };
        Some(Seal { opening, heard })
    }

    /// Writes the seal of the disk `uuid`, unless its volume has gone from the directory.
    pub(crate) fn write_seal(&self, uuid: DiskUuid, Seal { opening, heard }: Seal) -> Result<(), DirectoryError> {
        if identity_of(&self.path)?.is_some_and(|found| found.uuid == uuid) {
            let text = format!("{opening} {} {}\n", heard.seconds, heard.nanos);
            durable_file::write(&self.path.join(SEAL_FILE), text.as_bytes())?;
        }
        Ok(())
    }

    /// Returns the directory of the segments.
    pub fn segments(&self) -> PathBuf {
        self.path.join("segments")
    }

    /// Returns the directory of the index.
    pub fn index(&self) -> PathBuf {
        self.path.join("index")
    }
}

/// Reads the identity of a disk. Returns `None` if the directory is missing or not formatted.
pub(super) fn identity_of(path: &Path) -> Result<Option<DiskIdentity>, DirectoryError> {
    let file = path.join("disk.toml");
    let text = match durable_file::read_settled(&file) {
        Ok(text) => text,
        Err(error) if error.is_not_found() => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let broken = |reason: String| DirectoryError::Broken { path: file.clone(), reason };
    let text: Text = toml::from_slice(&text).map_err(|error| broken(error.to_string()))?;
    if text.version != VERSION {
        return Err(broken(format!("this release does not support format version {}", text.version)));
    }
    let uuid = |error: uuid::Error| broken(error.to_string());
    Ok(Some(DiskIdentity {
        uuid: text.uuid.parse().map_err(uuid)?,
        cluster: text.cluster.parse().map_err(uuid)?,
        incarnation: text.incarnation.parse().map_err(uuid)?,
    }))
}

/// Returns whether a disk directory contains segments. An unreadable directory is an error, because it must not be
/// mistaken for an empty one.
pub(super) fn holds_segments(path: &Path) -> Result<bool, DirectoryError> {
    let segments = path.join("segments");
    match std::fs::read_dir(&segments) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(DirectoryError::Io { action: "list", path: segments, error }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seal_is_read_back_and_never_written_below_an_empty_mount_point() {
        let (root, uuid) = (tempfile::tempdir().unwrap(), DiskUuid(1));
        let path = root.path().join("disk");
        let identity = DiskIdentity { uuid, cluster: ClusterId::random(), incarnation: Incarnation::random() };
        let directory = DiskDirectory::format(&path, &identity).unwrap();
        assert_eq!(directory.seal(), None);
        let seal = Seal { opening: u64::MAX, heard: Timestamp { seconds: 7, nanos: 8 } };
        directory.write_seal(uuid, seal).unwrap();
        assert_eq!(directory.seal(), Some(seal));
        std::fs::rename(&path, root.path().join("unmounted")).unwrap();
        std::fs::create_dir(&path).unwrap();
        directory.write_seal(uuid, seal).unwrap();
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
    }
}
