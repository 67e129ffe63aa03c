//! Asks the leader before an empty data or disk directory is formatted. The directory may be the mount point of a
//! missing volume, and only the cluster knows which data and disks this server has had.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_net::membership::leader::LeaderError;
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::typed;
use cairn_runtime::service_notify;
use tokio::task::JoinHandle;

use super::leader::MetadataLeader;
use crate::identity::{DataDirectory, DirectoryError, Unformatted};

/// The timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two requests.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The time that a service manager allows for the rest of the start.
const START_EXTENSION: Duration = Duration::from_secs(300);

/// Waits until the leader allows the server at `address` to format its empty directories, or until none is left.
/// Writes nothing.
///
/// A server that has to wait reports to the service manager that it has started, because the administrator may start
/// the metadata servers only afterwards. The returned task then sends the watchdog notifications until it is aborted.
pub(crate) async fn wait(
    leader: &MetadataLeader,
    address: SocketAddr,
    data: &Path,
    disks: &[PathBuf],
) -> Result<Option<JoinHandle<()>>, DirectoryError> {
    let (mut has_waited, mut watchdog) = (false, None);
    while let Some(Unformatted { path, known }) = DataDirectory::unformatted(data, disks)? {
        let request = typed!(ChunkControlRequest::MayFormat { address, known });
        let reason = match leader.call(request, REQUEST_TIMEOUT).await {
            Ok(()) => break,
            Err(error @ LeaderError::Refused(_)) => format!("{} is not formatted, and {error}", path.display()),
            Err(error) => format!("{} is formatted only if the cluster agrees, but {error}", path.display()),
        };
        tracing::warn!("waiting to start: {reason}");
        service_notify::starting(&format!("Waiting: {reason}"), START_EXTENSION);
        if !std::mem::replace(&mut has_waited, true) {
            service_notify::ready();
            watchdog = service_notify::watch(Vec::new());
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    if has_waited {
        service_notify::starting("The directories are usable", START_EXTENSION);
    }
    Ok(watchdog)
}
