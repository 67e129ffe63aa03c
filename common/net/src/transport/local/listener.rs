//! Accepts connections on a local socket. The client must first attach the connection, which means that it
//! authenticates the connection with a request over QUIC. The server then serves the connection for as long as the
//! client's certificate keeps its rights. The `connecting` module explains the check.

use std::collections::HashMap;
use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::net::{RecvFlags, SocketAddrUnix, getpeername, recv};
use rustix::process::geteuid;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

use super::socket::{Namespace, Socket};
use crate::transport::PeerIdentity;
use cairn_proto::protocol::chunk::LocalConnection;

/// A local connection is closed if the client does not authenticate it over QUIC within this time.
pub(super) const PENDING_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay after a failed `accept`, which can be caused by a lack of file descriptors, for example.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// What a server knows about the client of a local connection.
pub struct Attachment {
    /// The identity in the certificate of the client's QUIC connection.
    pub peer: Arc<PeerIdentity>,
    /// Completes when the client loses its right to the connection, which is then closed.
    pub withdrawn: BoxFuture<'static, ()>,
}

/// A server's local connections that are waiting to be attached, which means authenticated by the client over QUIC.
#[derive(Default)]
pub struct PendingConnections(Mutex<HashMap<LocalConnection, oneshot::Sender<Attachment>>>);

impl PendingConnections {
    /// Starts serving a connection. Returns false if this server has no such connection pending.
    pub fn attach(&self, connection: &LocalConnection, attachment: Attachment) -> bool {
        self.0.lock().remove(connection).is_some_and(|waiting| waiting.send(attachment).is_ok())
    }
}

/// Serves a local socket. Dropping it closes the socket and its connections.
#[derive(Debug)]
pub struct LocalServer {
    accepting: JoinHandle<()>,
}

impl Drop for LocalServer {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl LocalServer {
    /// Calls `serve` for each attached connection. At most `limit` connections are open at once; other clients use the
    /// network. Must be called inside a tokio runtime.
    pub(crate) fn listen<F: Future<Output = io::Result<()>> + Send + 'static>(
        (server, socket): (SocketAddr, Socket),
        limit: usize,
        pending: Arc<PendingConnections>,
        serve: impl Fn(UnixStream, Arc<PeerIdentity>) -> F + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let listener = UnixListener::bind(socket.name(server))?;
        let shared = Arc::new((Namespace::current()?, pending, serve));
        let connection = move |mut stream| {
            let shared = shared.clone();
            async move {
                let (namespace, pending, serve) = &*shared;
                let Attachment { peer, withdrawn } = attachment(&mut stream, socket, namespace, pending).await?;
                tokio::select! {
                    biased;
                    () = withdrawn => Err(io::Error::other("the client's certificate is no longer authorized")),
                    served = serve(stream, peer) => served,
                }
            }
        };
        Ok(Self { accepting: cairn_runtime::task::spawn(accept_all(listener, limit, connection)) })
    }
}

async fn accept_all<F: Future<Output = io::Result<()>> + Send + 'static>(
    listener: UnixListener,
    limit: usize,
    connection: impl Fn(UnixStream) -> F,
) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            Some(ended) = connections.join_next() => {
                if let Ok(Err(error)) = ended {
                    tracing::debug!(%error, "a local connection has ended");
                }
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) if is_privileged(&stream) && connections.len() < limit => {
                connections.spawn(connection(stream));
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "cannot accept a local connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Returns whether the peer runs as root or as the server's own user. Other users are not served, so that they cannot
/// exhaust the connection limit.
fn is_privileged(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == 0 || peer.uid() == geteuid().as_raw())
}

/// Sends the challenge and waits until the client has authenticated (attached) the connection over QUIC.
async fn attachment(
    stream: &mut UnixStream,
    socket: Socket,
    namespace: &Namespace,
    pending: &PendingConnections,
) -> io::Result<Attachment> {
    let client = getpeername(&*stream)?.and_then(|address| SocketAddrUnix::try_from(address).ok());
    let client = client.as_ref().and_then(SocketAddrUnix::abstract_name);
    let client = client.ok_or_else(|| io::Error::other("the client's socket has no abstract name"))?;
    let connection = socket.connection(rand::random(), namespace, client);
    let (sender, mut receiver) = oneshot::channel();
    pending.0.lock().insert(connection, sender);
    let _pending = DropGuard::new(connection, |connection| drop(pending.0.lock().remove(&connection)));
    stream.write_u128(connection.challenge).await?;
    // The socket becomes readable in two cases. Either the client has authenticated the connection and sent a request,
    // or the authentication was rejected and the client has closed the connection. In both cases the wait can end.
    let is_readable = stream.async_io(Interest::READABLE, || Ok(recv(&*stream, &mut [0; 1], RecvFlags::PEEK)?.1));
    let attachment = tokio::select! {
        attachment = &mut receiver => attachment.ok(),
        _ = tokio::time::timeout(PENDING_TIMEOUT, is_readable) => receiver.try_recv().ok(),
    };
    attachment.ok_or_else(|| io::Error::other("the client did not attach the connection"))
}
