//! The server side of the local transport. Each connection carries one request at a time.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;

use super::listener::{LocalServer, PendingConnections};
use super::socket::Socket;
use super::stream::{invalid, read_body, write};
use crate::transport::answering::{handle, outgoing, payload_bytes};
use crate::transport::frame::{AnswerFrame, REQUEST_BYTES, RequestFrame};
use crate::transport::{Incoming, PeerIdentity, RequestHandler};
use cairn_proto::protocol::ServiceError;
use cairn_runtime::telemetry::metric_names;

/// The maximum number of concurrent connections. Further clients use the network.
const CONNECTIONS_MAX: usize = 256;
/// The memory budget for all requests, in units of 4 KiB. When it is exhausted, further requests are not read and their
/// senders wait.
const MEMORY_BUDGET: u32 = 32 << 10;
const UNIT_BYTES: usize = 4 << 10;
/// The timeout for receiving a request's body. It ensures that a stopped sender does not hold memory forever.
const ARRIVES_WITHIN: Duration = Duration::from_secs(10);

/// The state that all connections of a server share.
struct Shared {
    handler: Arc<dyn RequestHandler>,
    room: Semaphore,
}

/// Serves clients on this machine, on behalf of the chunk server with the address `server`. Must be called inside a
/// tokio runtime.
///
/// # Errors
/// Fails if a system call fails, for example because another process has bound the socket's name.
pub fn serve(
    server: SocketAddr,
    pending: Arc<PendingConnections>,
    handler: Arc<dyn RequestHandler>,
) -> io::Result<LocalServer> {
    let shared = Arc::new(Shared { handler, room: Semaphore::new(MEMORY_BUDGET as usize) });
    let serve = move |stream, peer| answer_all(stream, peer, shared.clone());
    LocalServer::listen((server, Socket::Requests), CONNECTIONS_MAX, pending, serve)
}

async fn answer_all(mut stream: UnixStream, peer: Arc<PeerIdentity>, shared: Arc<Shared>) -> io::Result<()> {
    loop {
        let mut fixed = [0; REQUEST_BYTES];
        match stream.read_exact(&mut fixed).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        };
        let began = Instant::now();
        let frame = RequestFrame::decode(&fixed).map_err(invalid)?;
        let units = ((frame.header_bytes + frame.payload_bytes).div_ceil(UNIT_BYTES) as u32).min(MEMORY_BUDGET);
        // Acquiring permits fails only if the semaphore is closed, and this semaphore is never closed.
        let _room = shared.room.acquire_many(units).await;
        let body = read_body(&mut stream, frame.header_bytes, frame.payload_bytes);
        let (header, payload) = tokio::time::timeout(ARRIVES_WITHIN, body).await??;
        let RequestFrame { service, request, timeout, .. } = frame;
        let result = match service.admits(peer.role) {
            true => {
                let incoming = Incoming { service, request, timeout, from: None, certificate: None, header, payload };
                handle(&*shared.handler, peer.clone(), incoming).await
            }
            false => Err(ServiceError::Forbidden {
                reason: format!("the service {service:?} is not available over this socket"),
            }),
        };
        metric_names::record_request(service, result.is_ok(), began.elapsed());
        let Some((status, answer)) = outgoing(result) else { return Ok(()) };
        let payload_bytes = payload_bytes(&answer.payload);
        let frame = AnswerFrame { status, header_bytes: answer.header.len(), payload_bytes };
        write(&mut stream, &frame.encode().map_err(invalid)?, &answer.header, &answer.payload).await?;
    }
}
