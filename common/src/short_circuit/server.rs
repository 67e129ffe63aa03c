//! The chunk server's end: a thread for each mount on the machine. They are few, and wait for the disk's index at most.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;

use super::message::{Record, Wanted, receive, send};
use crate::block::BlockId;
use crate::ids::DiskId;
use crate::transport::local::{LocalServer, PendingConnections, Socket};

/// Mounts of one machine that are served at once; the others read over the network.
const MOUNTS_MAX: usize = 64;
/// A mount that takes no answer for so long is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a server has its blocks.
pub trait Shelf: Send + Sync + 'static {
    /// A whole replica of the block on this disk, and its file, opened for reading. Blocks on IO of the index.
    fn find(&self, disk: DiskId, block: &BlockId) -> Option<(Record, OwnedFd)>;
}

/// Hands files of `shelf` to mounts on this machine, as the server with this address. Must be called inside a tokio
/// runtime.
///
/// # Errors
/// The machine's, or that another process has the socket's name.
pub fn serve(server: SocketAddr, pending: Arc<PendingConnections>, shelf: Arc<dyn Shelf>) -> io::Result<LocalServer> {
    LocalServer::listen((server, Socket::Files), MOUNTS_MAX, pending, move |mount, _| serve_mount(mount, shelf.clone()))
}

/// Shuts a connection down when it is dropped, which also ends the connection's thread.
struct Open(Arc<UnixStream>);

impl Drop for Open {
    fn drop(&mut self) {
        // It fails only if the connection has ended already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

async fn serve_mount(mount: tokio::net::UnixStream, shelf: Arc<dyn Shelf>) -> io::Result<()> {
    let mount = Arc::new(mount.into_std()?);
    mount.set_nonblocking(false)?;
    mount.set_write_timeout(Some(SEND_TIMEOUT))?;
    let _open = Open(mount.clone());
    let (result, ended) = oneshot::channel();
    thread::Builder::new()
        .name("local-mount".to_owned())
        .spawn(move || drop(result.send(answer_all(&mount, &*shelf))))?;
    ended.await.map_err(io::Error::other)?
}

fn answer_all(mount: &UnixStream, shelf: &dyn Shelf) -> io::Result<()> {
    while let Some((Wanted { disk, block }, _)) = receive(mount)? {
        let found = shelf.find(disk, &block);
        let (record, file) = found.unzip();
        send(mount.as_fd(), &record, file.as_ref().map(AsFd::as_fd))?;
    }
    Ok(())
}
