//! `identity.toml` in the data directory, which records the server's cluster, name, incarnation and disks. The file is
//! written only when the directory is formatted, and when a disk is added or has moved to another path.
//!
//! ```toml
//! version = 1
//! cluster = "…"
//! name = "chunk1"
//! incarnation = "…"
//! disks = 1                # the number of disks, to detect a truncated file
//! [[disk]]
//! uuid = "…"
//! path = "/…"             # the directory in which the disk was last seen
//! capacity_bytes = 0       # its size when formatted, reported while the disk is missing
//! ```

use std::path::{Path, PathBuf};

use cairn_proto::ids::{ClusterId, DiskUuid, Incarnation};
use cairn_runtime::durable_file;
use serde::{Deserialize, Serialize};

use super::DirectoryError;

const VERSION: u32 = 1;

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IdentityFile {
    pub(super) cluster: ClusterId,
    pub(super) name: String,
    pub(super) incarnation: Incarnation,
    pub(super) disks: Vec<DiskLine>,
}

/// A disk in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DiskLine {
    pub(super) uuid: DiskUuid,
    pub(super) path: PathBuf,
    pub(super) capacity_bytes: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Text {
    version: u32,
    cluster: String,
    name: String,
    incarnation: String,
    disks: usize,
    #[serde(default)]
    disk: Vec<DiskText>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DiskText {
    uuid: String,
    path: PathBuf,
    capacity_bytes: u64,
}

impl IdentityFile {
    /// Reads the file. Returns `None` if it does not exist.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, DirectoryError> {
        let text = match durable_file::read_settled(path) {
            Ok(text) => text,
            Err(error) if error.is_not_found() => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let broken = |reason: String| DirectoryError::Broken { path: path.to_path_buf(), reason };
        let text: Text = toml::from_slice(&text).map_err(|error| broken(error.to_string()))?;
        if text.version != VERSION {
            return Err(broken(format!("this release does not support format version {}", text.version)));
        }
        if text.disks != text.disk.len() {
            return Err(broken(format!("it lists {} of its {} disks", text.disk.len(), text.disks)));
        }
        let uuid = |error: uuid::Error| broken(error.to_string());
        let disks = text.disk.into_iter().map(|disk| {
            Ok(DiskLine {
                uuid: disk.uuid.parse().map_err(uuid)?,
                path: disk.path,
                capacity_bytes: disk.capacity_bytes,
            })
        });
        Ok(Some(Self {
            cluster: text.cluster.parse().map_err(uuid)?,
            name: text.name,
            incarnation: text.incarnation.parse().map_err(uuid)?,
            disks: disks.collect::<Result<_, DirectoryError>>()?,
        }))
    }

    /// Writes the file durably.
    pub(super) fn write(&self, path: &Path) -> Result<(), DirectoryError> {
        let disk = |disk: &DiskLine| DiskText {
            uuid: disk.uuid.to_string(),
            path: disk.path.clone(),
            capacity_bytes: disk.capacity_bytes,
        };
        let text = Text {
            version: VERSION,
            cluster: self.cluster.to_string(),
            name: self.name.clone(),
            incarnation: self.incarnation.to_string(),
            disks: self.disks.len(),
            disk: self.disks.iter().map(disk).collect(),
        };
        let text = toml::to_string(&text)
            .map_err(|error| DirectoryError::Broken { path: path.to_path_buf(), reason: error.to_string() })?;
        Ok(durable_file::write(path, text.as_bytes())?)
    }
}
