//! The chunk server side of short-circuit reads. The server uses one thread per client. That is cheap, because a
//! machine has few clients, and the threads do nothing slower than a lookup in the disk's index.

use std::io;
use std::mem::DropGuard;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;

use super::message::{BlockRequest, Record, receive, send};
use crate::transport::local::{LocalServer, PendingConnections, Socket};
use cairn_proto::block::BlockId;
use cairn_proto::ids::DiskId;

/// The maximum number of local clients that are served at once. Further clients read over the network.
const MOUNTS_MAX: usize = 64;
/// The server disconnects a client that does not accept a response within this time.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Locates blocks in a chunk server's storage.
pub trait BlockLocator: Send + Sync + 'static {
    /// Returns the location of an intact replica of the block on `disk`, together with the segment file, opened for
    /// reading. The call blocks on index I/O.
    fn find(&self, disk: DiskId, block: &BlockId) -> Option<(Record, OwnedFd)>;
}

/// Passes the files of `locator` to clients on this machine, on behalf of the chunk server with the address `server`.
/// Must be called inside a tokio runtime.
///
/// # Errors
/// Fails if a system call fails, for example because another process has bound the socket's name.
pub fn serve(
    server: SocketAddr,
    pending: Arc<PendingConnections>,
    locator: Arc<dyn BlockLocator>,
) -> io::Result<LocalServer> {
    LocalServer::listen((server, Socket::Files), MOUNTS_MAX, pending, move |mount, _| {
        serve_mount(mount, locator.clone())
    })
}

async fn serve_mount(mount: tokio::net::UnixStream, locator: Arc<dyn BlockLocator>) -> io::Result<()> {
    let mount = Arc::new(mount.into_std()?);
    mount.set_nonblocking(false)?;
    mount.set_write_timeout(Some(SEND_TIMEOUT))?;
    // The shutdown also ends the connection's thread. It fails only if the connection is already closed.
    let _open = DropGuard::new(mount.clone(), |mount| drop(mount.shutdown(Shutdown::Both)));
    let (result, ended) = oneshot::channel();
    thread::Builder::new()
        .name("local-mount".to_owned())
        .spawn(move || drop(result.send(answer_all(&mount, &*locator))))?;
    ended.await.map_err(io::Error::other)?
}

fn answer_all(mount: &UnixStream, locator: &dyn BlockLocator) -> io::Result<()> {
    while let Some((BlockRequest { disk, block }, _)) = receive(mount)? {
        let (record, file) = locator.find(disk, &block).unzip();
        send(mount.as_fd(), &record, file.as_ref().map(AsFd::as_fd))?;
    }
    Ok(())
}
