//! Asks the cluster whether it can do without a disk. With the identity of the disk's server: its machine needs no
//! administrator's key.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_common::client::{KnownServers, RENEWED};
use cairn_common::config::NodeConfig;
use cairn_common::durable_file;
use cairn_common::identity::Identity;
use cairn_common::ids::{DiskUuid, RequestId};
use cairn_common::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};
use cairn_common::protocol::{Service, ServiceError};
use cairn_common::transport::quic::QuicTransport;
use cairn_common::transport::{TransportError, request};
use futures::stream::{FuturesUnordered, StreamExt};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::admin_client::reason;
use crate::error::ControlError;

/// The leader may have to count copies first.
const TIMEOUT: Duration = Duration::from_secs(20);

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
    let renewed = config.data()?.join(RENEWED);
    let transport = &QuicTransport::new(&Identity::load_renewed(&config.identity, &renewed)?)?;
    let (what, message) = ("let the disk go", &ChunkControlRequest::MayRemoveDisk(uuid));
    let ask = |address| async move {
        let id = RequestId::random();
        (address, request(transport, address, Service::ChunkControl, id, TIMEOUT, message, Vec::new()).await)
    };
    let servers = KnownServers::kept_beside(&renewed, config.metadata.clone()).list();
    let (mut waiting, mut tried) = (servers.into_iter().map(ask).collect::<FuturesUnordered<_>>(), Vec::new());
    while let Some((address, answer)) = waiting.next().await {
        match answer {
            Ok((ChunkControlReply::Removable, _)) => return Ok(()),
            Ok(_) => return Err(ControlError::WrongAnswer { address, what }),
            Err(TransportError::Refused { error: error @ ServiceError::Invalid { .. }, .. }) => {
                return Err(ControlError::Refused { address, what, error });
            }
            Err(error) => tried.push((address, reason(&error))),
        }
    }
    Err(ControlError::NoAnswer { what, tried })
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
