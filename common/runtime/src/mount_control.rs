//! The requests that other processes send to the handover socket of a client. See `docs/design/handover.md`. A holder
//! may be older or newer than the client, so new variants must be added at the end of each enum.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::time::timeout;

pub use crate::descriptor_passing::Channel;
use crate::held_mount::HeldMount;

/// How long a client may take to respond to [`Request::Watch`].
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a watcher waits for the exit of a client that has reported its ending.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The first message on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// The client responds with a [`Greeting`] and the descriptors of the mount, and later with an [`Ending`].
    Watch,
    /// The client records its state for a later successor, responds with an [`Outcome`], and exits.
    Suspend,
    /// The client starts its own successor, hands the mount over, responds with an [`Outcome`], and exits.
    Reload,
    /// The sender is a successor. Both sides then exchange one [`Outcome`] for each step of the handover.
    TakeOver,
}

/// The result of a request or of one of its steps, with the reason for a failure.
pub type Outcome = Result<(), String>;

/// What a client tells a new watcher.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Greeting {
    /// The client's process ID.
    pub pid: u32,
    /// Whether the kernel can resend the requests that a dead client has left unanswered.
    pub survives_crash: bool,
}

/// The way in which a client has stopped serving its mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// Another client now serves the mount and listens on the same socket.
    HandedOver,
    /// The client has recorded its state and waits for no successor. The holder must start one.
    Suspended,
    /// The client has crashed or was killed. The holder must start a successor.
    Died,
    /// The mount has ended. The holder must close the descriptors.
    Unmounted {
        /// Whether data was lost, or the mount ended because of a fault.
        failed: bool,
    },
    /// The client has died, and this kernel allows no successor. The holder must close the descriptors.
    Broken,
}

/// A connection that reports when a client stops serving.
#[derive(Debug)]
pub struct Watch {
    channel: Channel,
    greeting: Greeting,
}

impl Watch {
    /// Returns the client's process ID.
    pub fn pid(&self) -> u32 {
        self.greeting.pid
    }

    /// Waits until the client stops serving. Waiting for the process cannot replace this call. A killed client can have
    /// a thread that waits in the kernel until a successor has responded to an application's request.
    pub async fn ended(mut self) -> Ending {
        match self.channel.receive::<Ending>().await {
            Ok((ending, _)) => {
                // The ending is valid even if the client is slow to exit.
                let _ = timeout(EXIT_TIMEOUT, self.channel.closed()).await;
                ending
            }
            Err(_) if self.greeting.survives_crash => Ending::Died,
            Err(_) => Ending::Broken,
        }
    }
}

/// Connects to a client's socket and sends a request.
pub async fn open(socket: &Path, request: Request) -> io::Result<Channel> {
    let mut channel = Channel::new(UnixStream::connect(socket).await?);
    channel.send(&request, &[]).await?;
    Ok(channel)
}

/// Gets the descriptors of a mount from its client. Fails if no client serves the mount.
pub async fn watch(socket: &Path) -> io::Result<(HeldMount, Watch)> {
    let attempt = || async {
        let mut channel = open(socket, Request::Watch).await?;
        let (greeting, descriptors) = timeout(GREETING_TIMEOUT, channel.receive::<Greeting>()).await??;
        Ok::<_, io::Error>((HeldMount::from_descriptors(descriptors)?, Watch { channel, greeting }))
    };
    match attempt().await {
        // The client may have handed the socket over after it accepted the connection.
        Err(error) if is_hangup(&error) => attempt().await,
        result => result,
    }
}

fn is_hangup(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

/// Makes a client record its state in the mount's descriptors and exit. Another process must already hold these
/// descriptors. After an error, the client continues to serve.
pub async fn suspend(socket: &Path) -> io::Result<()> {
    order(socket, Request::Suspend).await
}

/// Makes a client start a successor and hand the mount over.
pub async fn reload(socket: &Path) -> io::Result<()> {
    order(socket, Request::Reload).await
}

async fn order(socket: &Path, request: Request) -> io::Result<()> {
    match open(socket, request).await?.receive::<Outcome>().await {
        Ok((outcome, _)) => outcome.map_err(io::Error::other),
        Err(error) if is_hangup(&error) => Err(io::Error::other("the client closed the connection without a response")),
        Err(error) => Err(error),
    }
}
