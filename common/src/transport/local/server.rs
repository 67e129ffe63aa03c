//! The answering side. Each connection has one request after another.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};

use super::socket_of;
use super::stream::{invalid, read_body, write};
use crate::ids::ClusterId;
use crate::protocol::{Role, ServiceError};
use crate::short_circuit::may_open_files;
use crate::telemetry::metric_names;
use crate::transport::answering::{handle, outgoing, payload_bytes};
use crate::transport::frame::{AnswerFrame, REQUEST_BYTES, RequestFrame};
use crate::transport::{Incoming, PeerIdentity, RequestHandler};

/// Connections at once; whoever finds no place takes the network.
const CONNECTIONS_MAX: usize = 256;
/// Requests that are in memory together, in units of 4 KiB; the others wait in their senders.
const ROOM: u32 = 32 << 10;
const UNIT_BYTES: usize = 4 << 10;
/// A sender that was stopped gives its room back after this.
const ARRIVES_WITHIN: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, for want of descriptors for instance.
const PAUSE: Duration = Duration::from_millis(100);

/// Serves until it is dropped.
#[derive(Debug)]
pub struct LocalServer {
    accepting: JoinHandle<()>,
}

impl Drop for LocalServer {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

/// What the connections of a server share.
struct Shared {
    handler: Arc<dyn RequestHandler>,
    peer: Arc<PeerIdentity>,
    room: Semaphore,
}

/// Answers mounts on this machine as the server with this address. Must be called inside a tokio runtime.
///
/// # Errors
/// The machine's, or that another server has the address.
pub fn serve(server: SocketAddr, cluster: ClusterId, handler: Arc<dyn RequestHandler>) -> io::Result<LocalServer> {
    let listener = UnixListener::bind(socket_of(server))?;
    let peer = PeerIdentity { cluster, role: Role::Mount, name: "a mount on this machine".to_owned() };
    let shared = Shared { handler, peer: Arc::new(peer), room: Semaphore::new(ROOM as usize) };
    Ok(LocalServer { accepting: tokio::spawn(accept_all(listener, Arc::new(shared))) })
}

async fn accept_all(listener: UnixListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        match accepted {
            Ok((stream, _)) if may_open_files(&stream) && connections.len() < CONNECTIONS_MAX => {
                let shared = shared.clone();
                connections.spawn(async move {
                    if let Err(error) = answer_all(stream, &shared).await {
                        tracing::debug!(%error, "a connection of this machine has ended");
                    }
                });
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection of this machine");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn answer_all(mut stream: UnixStream, shared: &Shared) -> io::Result<()> {
    // The greeting: whoever connects cannot know otherwise that somebody has accepted.
    stream.write_u8(0).await?;
    loop {
        let mut fixed = [0; REQUEST_BYTES];
        match stream.read_exact(&mut fixed).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        };
        let began = Instant::now();
        let frame = RequestFrame::decode(&fixed).map_err(invalid)?;
        let units = ((frame.header_bytes + frame.payload_bytes).div_ceil(UNIT_BYTES) as u32).min(ROOM);
        // Fails only for a closed semaphore, and nobody closes this one.
        let _room = shared.room.acquire_many(units).await;
        let body = read_body(&mut stream, frame.header_bytes, frame.payload_bytes);
        let (header, payload) = tokio::time::timeout(ARRIVES_WITHIN, body).await??;
        let RequestFrame { service, request, timeout, .. } = frame;
        let result = match service.admits(shared.peer.role) {
            true => {
                let incoming = Incoming { service, request, timeout, from: None, certificate: None, header, payload };
                handle(&*shared.handler, shared.peer.clone(), incoming).await
            }
            false => Err(ServiceError::Forbidden { reason: format!("{service:?} is not asked for over this socket") }),
        };
        metric_names::record_request(service, result.is_ok(), began.elapsed());
        let Some((status, answer)) = outgoing(result) else { return Ok(()) };
        let payload_bytes = payload_bytes(&answer.payload);
        let frame = AnswerFrame { status, header_bytes: answer.header.len(), payload_bytes };
        write(&mut stream, &frame.encode().map_err(invalid)?, &answer.header, &answer.payload).await?;
    }
}
