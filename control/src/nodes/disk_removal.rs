//! Asks the leader whether a disk can be removed safely.

use std::path::{Path, PathBuf};

use cairn_proto::ids::DiskUuid;
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::typed;
use cairn_runtime::config::NodeConfig;
use cairn_runtime::durable_file;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::admin::chunk_requests;
use crate::error::ControlError;

/// The part of a chunk server's `identity.toml` that this module needs.
#[derive(Deserialize)]
struct ServerFile {
    #[serde(rename = "disk")]
    disks: Vec<Disk>,
}

/// The fields of a disk that this module needs, from `identity.toml` or from the disk's own `disk.toml`.
#[derive(Deserialize)]
struct Disk {
    uuid: String,
    path: Option<PathBuf>,
}

/// Succeeds if the leader confirms that the disk in this directory may be removed, or if the chunk server has never
/// used the directory. Otherwise the error gives the reason.
pub(crate) async fn check(config: &NodeConfig, directory: &Path) -> Result<(), ControlError> {
    let Some(uuid) = uuid_of(config.data()?, directory)? else { return Ok(()) };
    let what = "approve the removal of the disk";
    chunk_requests::request_from_leader(config, what, &typed!(ChunkControlRequest::MayRemoveDisk(uuid))).await
}

/// Returns the UUID of the disk in a directory. If the directory is unreadable, the UUID comes from the entry for that
/// path in the server's `identity.toml`. Returns `None` if the server has never used the directory.
fn uuid_of(data: &Path, directory: &Path) -> Result<Option<DiskUuid>, ControlError> {
    let own = directory.join("disk.toml");
    let disk = match read::<Disk>(&own) {
        Ok(disk) => disk,
        Err(error) => {
            let made = read::<ServerFile>(&data.join("identity.toml"))?.disks;
            match made.into_iter().find(|disk| disk.path.as_deref() == Some(directory)) {
                Some(disk) => disk,
                None if own.try_exists().is_ok_and(|exists| !exists) => return Ok(None),
                None => return Err(error),
            }
        }
    };
    let broken = |_| ControlError::BadFile { path: own, reason: format!("{:?} is not a UUID", disk.uuid) };
    disk.uuid.parse().map(Some).map_err(broken)
}

fn read<T: DeserializeOwned>(file: &Path) -> Result<T, ControlError> {
    toml::from_str(&durable_file::read_to_string(file)?)
        .map_err(|error| ControlError::BadFile { path: file.to_owned(), reason: error.to_string() })
}
