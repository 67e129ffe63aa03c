//! The protocol between the roles of a node. A connection carries one request. Processes of two releases use it during
//! an upgrade, so new variants must be added at the end of each enum.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cairn_runtime::held_mount::HeldMount;
use cairn_runtime::mount_control::Channel;
use serde::{Deserialize, Serialize};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::holder::Holder;
use super::volume::{Staging, Volume};
use crate::socket;

/// The interval at which a role fetches the volumes that it lacks.
pub(crate) const FETCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long a role waits for a response that needs no mount process.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Response: `Status`.
    Status,
    /// Fetches the volumes, except for those with these mount points. Response: a `Volume` for each, and `Done`.
    Volumes(Vec<PathBuf>),
    /// Response: `Volume` for `Order::Stage`, and `Done`. After an error, the response is `Failed`.
    Order(Order),
}

/// A request that only the role `mounts` performs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Mounts a volume.
    Stage(Staging),
    /// Waits for the end of the mount process for a mount point, which the sender has unmounted.
    Release(PathBuf),
}

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    Status(PeerStatus),
    /// This message carries the descriptors.
    Volume {
        staging: Staging,
        device: String,
        time_left: Option<Duration>,
    },
    Done,
    Failed(String),
}

/// The state of a process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PeerStatus {
    /// The mounts whose descriptors the process holds.
    devices: Vec<String>,
    is_leaving: bool,
    pub(crate) is_ready: bool,
    /// The mount namespace, which identifies the container.
    pub(crate) namespace: PathBuf,
}

pub(crate) fn own_namespace() -> PathBuf {
    std::fs::read_link("/proc/self/ns/mnt").unwrap_or_default()
}

/// Serves a socket. `perform` executes an order, and returns the volume that it has staged.
pub(crate) async fn serve<F: Future<Output = Result<Option<Arc<Volume>>, String>> + Send>(
    holder: Arc<Holder>,
    listener: UnixListener,
    perform: impl Fn(Order) -> F + Clone + Send + 'static,
) {
    loop {
        let (mut channel, holder, perform) =
            (Channel::new(socket::accept(&listener).await), holder.clone(), perform.clone());
        // The other side handles a connection that breaks, so the task's result is not needed.
        cairn_runtime::task::spawn(async move {
            let volumes = match channel.receive::<Request>().await?.0 {
                Request::Status => return channel.send(&Response::Status(status_of(&holder)), &[]).await,
                Request::Volumes(known) => {
                    Vec::from_iter(holder.all().into_iter().filter(|volume| !known.contains(&volume.staging.path)))
                }
                Request::Order(order) => match perform(order).await {
                    Ok(volume) => Vec::from_iter(volume),
                    Err(reason) => return channel.send(&Response::Failed(reason), &[]).await,
                },
            };
            for volume in volumes {
                let Ok(held) = volume.descriptors() else { continue };
                let (staging, device) = (volume.staging.clone(), volume.device.clone());
                let response = Response::Volume { staging, device, time_left: volume.time_left() };
                channel.send(&response, &held.descriptors()).await?;
            }
            channel.send(&Response::Done, &[]).await
        });
    }
}

fn status_of(holder: &Holder) -> PeerStatus {
    PeerStatus {
        devices: holder.all().iter().map(|volume| volume.device.clone()).collect(),
        is_leaving: holder.is_leaving.load(SeqCst),
        is_ready: holder.is_ready.load(SeqCst),
        namespace: own_namespace(),
    }
}

async fn open(socket: &Path, request: &Request) -> io::Result<Channel> {
    let mut channel = Channel::new(UnixStream::connect(socket).await?);
    channel.send(request, &[]).await?;
    Ok(channel)
}

/// Returns the state of the process at a socket, if one responds.
pub(crate) async fn status(socket: &Path) -> Option<PeerStatus> {
    let ask = async { open(socket, &Request::Status).await?.receive::<Response>().await };
    match timeout(RESPONSE_TIMEOUT, ask).await {
        Ok(Ok((Response::Status(status), _))) => Some(status),
        _ => None,
    }
}

/// Returns whether the process at a socket holds all of this holder's mounts, and stays. Two processes never rely on
/// each other, because each sets `is_leaving` before it asks.
pub(crate) async fn can_rely_on(holder: &Holder, socket: &Path) -> bool {
    let Some(other) = status(socket).await else { return false };
    !other.is_leaving && holder.all().iter().all(|volume| other.devices.contains(&volume.device))
}

/// Fetches the volumes that the holder lacks, if a process responds at the socket.
pub(crate) async fn fetch(holder: &Arc<Holder>, socket: &Path) {
    let known = holder.all().iter().map(|volume| volume.staging.path.clone()).collect();
    if let Ok(Err(error)) = timeout(RESPONSE_TIMEOUT, exchange(holder, socket, Request::Volumes(known))).await {
        tracing::debug!(%error, socket = %socket.display(), "cannot fetch the volumes");
    }
}

/// Makes the role `mounts` perform an order. The holder receives the volume that the order has staged.
pub(crate) async fn order(holder: &Arc<Holder>, socket: &Path, order: Order) -> io::Result<()> {
    exchange(holder, socket, Request::Order(order)).await
}

async fn exchange(holder: &Arc<Holder>, socket: &Path, request: Request) -> io::Result<()> {
    let mut channel = open(socket, &request).await?;
    loop {
        match channel.receive::<Response>().await? {
            (Response::Volume { staging, device, time_left }, descriptors) => {
                holder.hold_mount(staging, device, HeldMount::from_descriptors(descriptors)?, time_left);
            }
            (Response::Done, _) => return Ok(()),
            (Response::Failed(reason), _) => return Err(io::Error::other(reason)),
            (Response::Status(_), _) => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}
