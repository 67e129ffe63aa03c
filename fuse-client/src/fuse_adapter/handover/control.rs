//! Serves the handover socket of a running client: gives the mount's descriptors to holders, starts a successor on
//! request, and hands the mount over.

use std::fs::File;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::held_mount::{HeldMount, SUCCESSOR_TIMEOUT};
use cairn_runtime::mount_control::{Channel, Ending, Greeting, Outcome, Request};
use rustix::process::geteuid;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::memory_files::MemoryFiles;
use super::predecessor::Stopped;
use super::socket::{SocketFile, listen};
use super::steps::{confirm, confirmed, refuse};
use super::transferable::Transferable;
use crate::fuse_adapter::mounting::mount::Mounted;
use crate::own_command::OwnCommand;

/// The name of the other client in errors.
const SUCCESSOR: &str = "the new client";
/// How long a paused client waits until its successor has accepted the record.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client that is exiting waits until it has informed its watchers.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay after an error of the listening socket, such as a lack of descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A request to stop serving the mount, which [`Control::obey`] carries out.
#[derive(Debug)]
pub struct Order {
    channel: Channel,
    /// Whether the other process is a successor that is ready. Otherwise it has asked for a suspension.
    is_successor: bool,
}

/// The handover socket of a running client.
pub struct Control {
    connections: Arc<Connections>,
    accepting: JoinHandle<()>,
    orders: mpsc::Receiver<Order>,
    files: MemoryFiles,
    socket: SocketFile,
}

/// The state that all connections share.
struct Connections {
    listener: UnixListener,
    lock: File,
    held: HeldMount,
    greeting: Greeting,
    command: OwnCommand,
    orders: mpsc::Sender<Order>,
    ending: watch::Sender<Option<Ending>>,
}

impl Control {
    /// Starts listening at `path`. If this client has a predecessor that is still running, the predecessor then exits.
    pub async fn start(
        mounted: &Mounted,
        transferable: Transferable,
        path: &Path,
        command: OwnCommand,
    ) -> io::Result<Self> {
        let Transferable { files, lock, predecessor } = transferable;
        let (listener, predecessor) = match predecessor {
            Some((listener, channel)) => (listener, Some(channel)),
            None => (listen(path)?, None),
        };
        listener.set_nonblocking(true)?;
        let (sender, orders) = mpsc::channel(1);
        let connections = Arc::new(Connections {
            listener: UnixListener::from_std(listener)?,
            lock,
            held: files.held_with(mounted.connection.as_fd())?,
            greeting: Greeting { pid: std::process::id(), survives_crash: mounted.agreement().resends() },
            command,
            orders: sender,
            ending: watch::Sender::new(None),
        });
        let socket = SocketFile::at(path)?;
        let accepting = cairn_runtime::task::spawn(connections.clone().accept());
        if let Some(mut channel) = predecessor {
            // The mount belongs to this client even if the predecessor has died in the meantime.
            let _ = confirm(&mut channel).await;
        }
        Ok(Self { connections, accepting, orders, files, socket })
    }

    /// Starts a successor in the background, as for [`Request::Reload`].
    pub fn reload(&self) {
        let (connections, mut ending) = (self.connections.clone(), self.connections.ending.subscribe());
        // The outcome is logged.
        cairn_runtime::task::spawn(async move { drop(connections.reload(&mut ending).await) });
    }

    /// Waits for the next order. This call can be canceled.
    pub async fn next_order(&mut self) -> Option<Order> {
        self.orders.recv().await
    }

    /// Carries an order out. Returns `None` if that has failed and this client still serves the mount. Otherwise this
    /// process must exit without using the mount or the session again.
    pub async fn obey(&self, mounted: &Mounted, Order { mut channel, is_successor }: Order) -> Option<Ending> {
        let stopping = async {
            let stopped = Stopped::stop(mounted, &self.files).await?;
            if is_successor {
                confirm(&mut channel).await?;
                confirmed(&mut channel, SUCCESSOR, ACCEPT_TIMEOUT).await?;
            }
            confirm(&mut channel).await?;
            stopped.for_good();
            Ok::<_, io::Error>(())
        };
        if let Err(error) = stopping.await {
            tracing::warn!(%error, "the handover has failed; this client continues to serve the mount");
            refuse(&mut channel, &error).await;
            return None;
        }
        self.accepting.abort();
        if !is_successor {
            return Some(Ending::Suspended);
        }
        match confirmed(&mut channel, SUCCESSOR, 2 * SUCCESSOR_TIMEOUT).await {
            Ok(_) => Some(Ending::HandedOver),
            Err(error) => {
                tracing::error!(%error, "the new client has failed after it accepted the mount");
                Some(if self.connections.greeting.survives_crash { Ending::Died } else { Ending::Broken })
            }
        }
    }

    /// Stops listening, because the mount has ended.
    pub fn close(&mut self) {
        self.accepting.abort();
        self.orders.close();
        self.socket.remove();
    }

    /// Tells the watchers how this client has stopped serving. The process must exit soon afterwards.
    pub async fn end(self, ending: Ending) {
        self.connections.ending.send_replace(Some(ending));
        // A watcher that misses the message treats this client as dead.
        let _ = timeout(FAREWELL_TIMEOUT, self.connections.ending.closed()).await;
        // The right to serve must last until this process has exited.
        let _kept = ManuallyDrop::new(self.connections);
    }
}

impl Connections {
    async fn accept(self: Arc<Self>) {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let serving = self.clone().serve(stream, self.ending.subscribe());
                    cairn_runtime::task::spawn(async move {
                        if let Err(error) = serving.await {
                            tracing::debug!(%error, "a connection to the handover socket has failed");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection on the handover socket");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: UnixStream, mut ending: watch::Receiver<Option<Ending>>) -> io::Result<()> {
        // The descriptors give access to all files of the mount.
        if ![0, geteuid().as_raw()].contains(&stream.peer_cred()?.uid()) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let mut channel = Channel::new(stream);
        let (request, _) = channel.receive::<Request>().await?;
        match request {
            Request::Watch => {
                channel.send(&self.greeting, &self.held.descriptors()).await?;
                let ended = tokio::select! {
                    ended = ended(&mut ending) => ended,
                    () = channel.closed() => return Ok(()),
                };
                channel.send(&ended, &[]).await?;
                // The watcher recognizes the exit of this process by the end of the connection.
                let _kept = ManuallyDrop::new(channel);
                Ok(())
            }
            Request::Reload => channel.send(&self.reload(&mut ending).await, &[]).await,
            Request::Suspend | Request::TakeOver => {
                drop(ending);
                let is_successor = request == Request::TakeOver;
                if is_successor {
                    self.offer(&mut channel).await.inspect_err(|error| {
                        tracing::warn!(%error, "the handover has failed; this client continues to serve the mount");
                    })?;
                }
                self.orders.send(Order { channel, is_successor }).await.map_err(|_| io::ErrorKind::NotConnected.into())
            }
        }
    }

    /// Sends the descriptors to a successor, and waits until the successor has checked them and reached the cluster.
    async fn offer(&self, channel: &mut Channel) -> io::Result<()> {
        let descriptors = [vec![self.listener.as_fd(), self.lock.as_fd()], self.held.descriptors()].concat();
        channel.send(&Outcome::Ok(()), &descriptors).await?;
        confirmed(channel, SUCCESSOR, SUCCESSOR_TIMEOUT).await.map(drop)
    }

    /// Starts a successor, and waits until it serves the mount or has failed.
    async fn reload(&self, ending: &mut watch::Receiver<Option<Ending>>) -> Outcome {
        let reason = tokio::select! {
            biased;
            ended = ended(ending) => match ended {
                Ending::HandedOver => return Ok(()),
                _ => "the client has stopped before a new one could serve the mount; see its log".to_owned(),
            },
            reason = self.command.run_successor() => reason,
        };
        tracing::error!(reason, "cannot replace this client");
        Err(reason)
    }
}

async fn ended(ending: &mut watch::Receiver<Option<Ending>>) -> Ending {
    ending.wait_for(Option::is_some).await.ok().and_then(|ending| *ending).unwrap_or(Ending::Died)
}
