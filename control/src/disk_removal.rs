//! Asks the cluster whether it can do without a disk.

use std::path::{Path, PathBuf};

use cairn_common::config::NodeConfig;
use cairn_common::durable_file;
use cairn_common::ids::DiskUuid;
use cairn_common::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::chunk_requests;
use crate::error::ControlError;

/// What is needed of a server's `identity.toml`.
#[derive(Deserialize)]
struct ServerFile {
    #[serde(rename = "disk")]
    disks: Vec<Disk>,
}

/// The same of a disk in there, and of its own `disk.toml`.
#[derive(Deserialize)]
struct Disk {
    uuid: String,
    path: Option<PathBuf>,
}

/// An error, with the reason, unless the leader says that the disk in this folder may go.
pub(crate) async fn check(config: &NodeConfig, folder: &Path) -> Result<(), ControlError> {
    let Some(uuid) = uuid_of(config.data()?, folder)? else { return Ok(()) };
    let what = "let the disk go";
    match chunk_requests::ask(config, what, &ChunkControlRequest::MayRemoveDisk(uuid)).await? {
        ChunkControlReply::Removable => Ok(()),
        _ => Err(ControlError::UnexpectedAnswer { what }),
    }
}

/// The disk that is in a folder or, if that cannot be read, was made there. None: the server has never used the folder.
fn uuid_of(data: &Path, folder: &Path) -> Result<Option<DiskUuid>, ControlError> {
    let own = folder.join("disk.toml");
    let disk = match read::<Disk>(&own) {
        Ok(disk) => disk,
        Err(error) => {
            let made = read::<ServerFile>(&data.join("identity.toml"))?.disks;
            match made.into_iter().find(|disk| disk.path.as_deref() == Some(folder)) {
                Some(disk) => disk,
                None if own.try_exists().is_ok_and(|exists| !exists) => return Ok(None),
                None => return Err(error),
            }
        }
    };
    let broken = |_| ControlError::BadFile { path: own, reason: format!("{:?} is no UUID", disk.uuid) };
    disk.uuid.parse().map(Some).map_err(broken)
}

fn read<T: DeserializeOwned>(file: &Path) -> Result<T, ControlError> {
    toml::from_str(&durable_file::read_to_string(file)?)
        .map_err(|error| ControlError::BadFile { path: file.to_owned(), reason: error.to_string() })
}
