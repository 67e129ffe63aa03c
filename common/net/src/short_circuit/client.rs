//! The client side of short-circuit reads. The client requests file descriptors from the chunk servers on this machine.
//! It keeps the descriptors only briefly, because a file that the server deletes still occupies space until its last
//! descriptor is closed.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::block::LocalBlock;
use super::message::{BlockRequest, Record, Replica, receive, send};
use crate::transport::Transport;
use crate::transport::local::{Connector, ServerCheck, Socket};
use cairn_proto::block::BlockId;
use cairn_proto::ids::DiskId;

/// How long the client reuses the file descriptor that it received for a block. The descriptor stays open for at most
/// twice this time.
pub(super) const KEPT: Duration = Duration::from_secs(1);
/// The maximum number of cached block locations. The entry for a large block takes 8 KiB.
const BLOCKS_MAX: usize = 2048;
/// The maximum number of open files.
const FILES_MAX: usize = 256;
/// If a server does not respond within this time, the server may be hung, and the client reads over the network
/// instead. Unit tests have no network to fall back on, so they use a timeout that is long enough even on a slow
/// machine.
const TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 60_000 } else { 100 });
/// If the client does not find a server on this machine, it waits this long before it tries to connect again.
const RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// Provides access to the blocks that are stored on this machine.
pub struct LocalBlocks {
    connector: Connector,
    servers: Mutex<HashMap<SocketAddr, Arc<Server>>>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    blocks: HashMap<BlockId, (Arc<LocalBlock>, Instant)>,
    files: HashMap<(DiskId, u64), Weak<OwnedFd>>,
}

/// A chunk server, which may be on this machine.
#[derive(Debug, Default)]
struct Server {
    /// The connection, which carries one request at a time.
    socket: Mutex<Option<(UnixStream, ServerCheck)>>,
    /// Whether `socket` holds a connection. Async tasks read this flag, because the socket's lock is held during I/O.
    is_connected: AtomicBool,
    /// A lock that the connecting task holds.
    connecting: tokio::sync::Mutex<()>,
    /// The client does not try to connect again before this time.
    absent_until: Mutex<Option<Instant>>,
}

impl LocalBlocks {
    pub(super) fn new(connector: Connector) -> Self {
        Self { connector, servers: Mutex::default(), known: Mutex::default() }
    }

    /// Creates an empty instance. Servers confirm local connections over `network`. Must be called inside a tokio
    /// runtime, because it spawns a task that closes expired files.
    pub fn start(network: Arc<dyn Transport>) -> Arc<Self> {
        let blocks = Arc::new(Self::new(Connector::new(network)));
        let watched = Arc::downgrade(&blocks);
        cairn_runtime::task::spawn(async move {
            while let Some(blocks) = watched.upgrade() {
                blocks.close_old();
                drop(blocks);
                tokio::time::sleep(KEPT).await;
            }
        });
        blocks
    }

    /// Returns the block if the client has received the block's location from a chunk server within the last `KEPT`.
    pub fn known(&self, block: &BlockId) -> Option<Arc<LocalBlock>> {
        let known = self.known.lock();
        let (block, since) = known.blocks.get(block)?;
        (since.elapsed() < KEPT).then(|| block.clone())
    }

    /// Returns whether the server may be on this machine. The result is false only if a recent attempt to reach the
    /// server locally has failed.
    pub fn may_be_here(&self, server: SocketAddr) -> bool {
        self.server(server).may_be_here()
    }

    /// Connects to the servers on this machine that store the replicas. Existing connections are kept.
    pub async fn connect(&self, replicas: &[Replica]) {
        let connect = |address| async move { self.server(address).connect(&self.connector, address).await };
        join_all(replicas.iter().map(|(_, address)| connect(*address))).await;
    }

    /// Requests a block of length `bytes` from the connected servers. Blocks on I/O.
    pub fn find(&self, block: BlockId, bytes: u32, replicas: &[Replica]) -> Option<Arc<LocalBlock>> {
        if let Some(known) = self.known(&block) {
            return Some(known);
        }
        replicas.iter().find_map(|&replica| {
            let (disk, address) = replica;
            let (record, file) = self.server(address).ask(address, BlockRequest { disk, block })?;
            let file = self.known.lock().share(disk, &record, file);
            // The client uses the block length that it already knows, and never trusts the length that the server
            // reports.
            let found = Arc::new(LocalBlock::open(block, bytes, replica, &record, file));
            self.known.lock().add(block, found.clone());
            Some(found)
        })
    }

    /// Removes and returns a cached block whose location has turned out to be invalid.
    pub fn forget(&self, block: &BlockId) -> Option<Arc<LocalBlock>> {
        self.known.lock().blocks.remove(block).map(|(block, _)| block)
    }

    /// Drops the blocks that are older than `KEPT`, which closes the files that are no longer in use.
    pub(super) fn close_old(&self) {
        let mut known = self.known.lock();
        known.blocks.retain(|_, (_, since)| since.elapsed() < KEPT);
        known.files.retain(|_, file| file.strong_count() > 0);
    }

    #[cfg(test)]
    pub(super) fn open_files(&self) -> usize {
        self.known.lock().files.len()
    }

    fn server(&self, address: SocketAddr) -> Arc<Server> {
        self.servers.lock().entry(address).or_default().clone()
    }
}

impl Known {
    /// Returns the existing descriptor of the segment if it is already open. Otherwise registers and returns `file`.
    fn share(&mut self, disk: DiskId, record: &Record, file: OwnedFd) -> Arc<OwnedFd> {
        if let Some(open) = self.files.get(&(disk, record.segment)).and_then(Weak::upgrade) {
            return open;
        }
        if self.files.len() >= FILES_MAX {
            *self = Self::default();
        }
        let file = Arc::new(file);
        self.files.insert((disk, record.segment), Arc::downgrade(&file));
        file
    }

    fn add(&mut self, name: BlockId, block: Arc<LocalBlock>) {
        if self.blocks.len() >= BLOCKS_MAX {
            self.blocks.clear();
        }
        self.blocks.insert(name, (block, Instant::now()));
    }
}

impl Server {
    fn may_be_here(&self) -> bool {
        self.absent_until.lock().is_none_or(|until| Instant::now() >= until)
    }

    fn remember_absent(&self) {
        *self.absent_until.lock() = Some(Instant::now() + RECONNECT_DELAY);
    }

    async fn connect(&self, connector: &Connector, address: SocketAddr) {
        let is_due = || !self.is_connected.load(Ordering::Acquire) && self.may_be_here();
        if !is_due() {
            return;
        }
        let _turn = self.connecting.lock().await;
        if !is_due() {
            return;
        }
        let connected = connector.connect(address, Socket::Files).await.and_then(|(stream, check)| {
            let stream = stream.into_std()?;
            stream.set_nonblocking(false)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.set_write_timeout(Some(TIMEOUT))?;
            Ok((stream, check))
        });
        match connected {
            Ok(connected) => {
                let mut socket = self.socket.lock();
                *socket = Some(connected);
                self.is_connected.store(true, Ordering::Release);
            }
            Err(error) => {
                tracing::trace!(%address, %error, "no local connection to this server");
                self.remember_absent();
            }
        }
    }

    /// Requests the location of a block. Returns `None` if the server does not have the block or is not connected.
    fn ask(&self, address: SocketAddr, wanted: BlockRequest) -> Option<(Record, OwnedFd)> {
        let mut socket = self.socket.lock();
        let (stream, check) = socket.as_ref()?;
        let answer = match check.is_revoked() {
            true => Err(io::Error::other("the server's certificate was revoked")),
            false => exchange(stream, wanted),
        };
        answer.unwrap_or_else(|error| {
            tracing::trace!(%address, %error, "a local connection has ended");
            // After a timeout, the server may be hung, so the client waits before it connects again. If the server
            // closed the connection instead, it may only have restarted, so the client may reconnect immediately.
            if error.kind() == io::ErrorKind::WouldBlock {
                self.remember_absent();
            }
            *socket = None;
            self.is_connected.store(false, Ordering::Release);
            None
        })
    }
}

fn exchange(socket: &UnixStream, wanted: BlockRequest) -> io::Result<Option<(Record, OwnedFd)>> {
    send(socket.as_fd(), &wanted, None)?;
    match receive::<Option<Record>>(socket)? {
        Some((Some(record), Some(file))) => Ok(Some((record, file))),
        // The file descriptor does not arrive if this process has reached its limit of open files.
        Some(_) => Ok(None),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
