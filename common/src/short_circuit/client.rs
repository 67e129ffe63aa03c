//! The mount's end: asks chunk servers of this machine for files, and keeps them for a moment. It keeps no longer what
//! a server might want to be rid of: a file that was removed takes its space until nobody has it open.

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
use super::message::{Record, Replica, Wanted, receive, send};
use crate::block::BlockId;
use crate::ids::DiskId;
use crate::transport::Transport;
use crate::transport::local::{Connector, ServerCheck, Socket};

/// A file is open for so long after it was asked for, and at most as long again.
pub(super) const KEPT: Duration = Duration::from_secs(1);
/// Blocks that are known at once: 8 KiB each, if they are large.
const BLOCKS_MAX: usize = 2048;
/// Files that are open at once.
const FILES_MAX: usize = 256;
/// After so long without an answer a server may hang, and is asked over the network. The unit tests have no
/// network to fall back on, so they wait for the server's thread however slow the machine is.
const TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 60_000 } else { 100 });
/// A server that was not on this machine is looked for again after so long.
const LOOK_AGAIN: Duration = Duration::from_secs(5);

/// Blocks on this machine.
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
    /// One question at a time.
    socket: Mutex<Option<(UnixStream, ServerCheck)>>,
    /// Whether there is a socket. Tasks read this, because the socket's lock is held during IO.
    is_connected: AtomicBool,
    /// Held by the task that connects.
    connecting: tokio::sync::Mutex<()>,
    /// Not before then is it looked for again.
    absent_until: Mutex<Option<Instant>>,
}

impl LocalBlocks {
    pub(super) fn new(connector: Connector) -> Self {
        Self { connector, servers: Mutex::default(), known: Mutex::default() }
    }

    /// None are known yet. Servers confirm local connections over `network`. Must be called inside a tokio runtime, which
    /// closes files in time.
    pub fn start(network: Arc<dyn Transport>) -> Arc<Self> {
        let blocks = Arc::new(Self::new(Connector::new(network)));
        let watched = Arc::downgrade(&blocks);
        tokio::spawn(async move {
            while let Some(blocks) = watched.upgrade() {
                blocks.close_old();
                drop(blocks);
                tokio::time::sleep(KEPT).await;
            }
        });
        blocks
    }

    /// A block that was found a moment ago.
    pub fn known(&self, block: &BlockId) -> Option<Arc<LocalBlock>> {
        let known = self.known.lock();
        let (block, since) = known.blocks.get(block)?;
        (since.elapsed() < KEPT).then(|| block.clone())
    }

    /// Whether a server may be here: it was, or was not looked for lately.
    pub fn may_be_here(&self, server: SocketAddr) -> bool {
        self.server(server).may_be_here()
    }

    /// Connects to those servers of the replicas that are on this machine, unless that was done before.
    pub async fn connect(&self, replicas: &[Replica]) {
        let connect = |address| async move { self.server(address).connect(&self.connector, address).await };
        join_all(replicas.iter().map(|(_, address)| connect(*address))).await;
    }

    /// Asks the servers that are connected for a block of so many bytes. Blocks on IO.
    pub fn find(&self, block: BlockId, bytes: u32, replicas: &[Replica]) -> Option<Arc<LocalBlock>> {
        if let Some(known) = self.known(&block) {
            return Some(known);
        }
        replicas.iter().find_map(|&replica| {
            let (disk, address) = replica;
            let (record, file) = self.server(address).ask(address, Wanted { disk, block })?;
            let file = self.known.lock().share(disk, &record, file);
            // The length of the block is the mount's, never the server's.
            let found = Arc::new(LocalBlock::open(block, bytes, replica, &record, file));
            self.known.lock().add(block, found.clone());
            Some(found)
        })
    }

    /// What was known of a block is not so.
    pub fn forget(&self, block: &BlockId) -> Option<Arc<LocalBlock>> {
        self.known.lock().blocks.remove(block).map(|(block, _)| block)
    }

    /// Closes files that are older than a moment.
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
    /// The file, or the same one if it is open already.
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
        *self.absent_until.lock() = Some(Instant::now() + LOOK_AGAIN);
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

    /// Asks for a block. None: it is not here, or the server is not connected.
    fn ask(&self, address: SocketAddr, wanted: Wanted) -> Option<(Record, OwnedFd)> {
        let mut socket = self.socket.lock();
        let (stream, check) = socket.as_ref()?;
        let answer = match check.is_revoked() {
            true => Err(io::Error::other("the server's certificate was revoked")),
            false => exchange(stream, wanted),
        };
        answer.unwrap_or_else(|error| {
            tracing::trace!(%address, %error, "a local connection has ended");
            // After a timeout the server may hang. One that has closed the connection may have restarted.
            if error.kind() == io::ErrorKind::WouldBlock {
                self.remember_absent();
            }
            *socket = None;
            self.is_connected.store(false, Ordering::Release);
            None
        })
    }
}

fn exchange(socket: &UnixStream, wanted: Wanted) -> io::Result<Option<(Record, OwnedFd)>> {
    send(socket.as_fd(), &wanted, None)?;
    match receive::<Option<Record>>(socket)? {
        Some((Some(record), Some(file))) => Ok(Some((record, file))),
        // Without a descriptor to spare the file does not arrive.
        Some(_) => Ok(None),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
