//! Accepts connections up to their limit, and ends them when the gateway stops.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use cairn_runtime::telemetry::metric_names::S3_CONNECTIONS;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::connection::Connection;
use super::limits::{ConnectionLimits, Limit, STOP_TIMEOUT};
use crate::gateway::Gateway;

/// The number of connections that may wait to be accepted.
const BACKLOG: u32 = 1024;
/// The pause after `accept` has failed, for example because the process has no free file descriptor.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);
/// The body of the response to a connection above the limit. S3 clients retry after this error.
const BUSY: &str = "<Error><Code>SlowDown</Code><Message>The gateway has too many connections. Try again, or raise its \
                    --max-connections.</Message></Error>";

/// The gateway cannot listen on its address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {reason}; stop the program that uses the port, or choose another with --listen")]
pub struct BindError {
    address: SocketAddr,
    reason: io::Error,
}

/// The socket on which S3 clients connect.
pub struct Listener {
    socket: TcpListener,
    tls: Option<TlsAcceptor>,
    limits: ConnectionLimits,
}

impl Listener {
    /// Starts to listen. Without `tls`, the listener serves plain HTTP.
    pub fn bind(address: SocketAddr, tls: Option<TlsAcceptor>, limits: ConnectionLimits) -> Result<Self, BindError> {
        raise_file_limit();
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let socket = socket.and_then(|socket| {
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            socket.listen(BACKLOG)
        });
        Ok(Self { socket: socket.map_err(|reason| BindError { address, reason })?, tls, limits })
    }

    /// Serves connections until `stop` completes. Then closes the unused connections, and waits at most
    /// [`STOP_TIMEOUT`] for the running requests.
    pub async fn serve(self, gateway: Gateway, stop: impl Future<Output = ()>) {
        let Self { socket, tls, limits } = self;
        let (mut stop, (announce_stop, stopping)) = (pin!(stop), watch::channel(()));
        let (mut connections, open) = (JoinSet::new(), metrics::gauge!(S3_CONNECTIONS));
        loop {
            open.set(connections.len() as f64);
            let accepted = tokio::select! {
                biased;
                () = &mut stop => break,
                Some(_) = connections.join_next() => continue,
                accepted = socket.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) if connections.len() >= limits.connections => refuse(stream, tls.is_some()),
                Ok((stream, client)) => {
                    let connection =
                        Connection { gateway: gateway.clone(), limits, client, stopping: stopping.clone() };
                    connections.spawn(connection.serve(stream, tls.clone()));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_DELAY).await;
                }
            }
        }
        drop(socket);
        announce_stop.send_replace(());
        if timeout(STOP_TIMEOUT, async { while connections.join_next().await.is_some() {} }).await.is_err() {
            tracing::warn!(requests = connections.len(), "ending the requests that did not finish in time");
            connections.shutdown().await;
        }
    }
}

/// Closes a connection above the limit without waiting for the client. A TLS client gets no response, because the
/// handshake would take time.
fn refuse(stream: TcpStream, is_tls: bool) {
    Limit::Connections.count();
    if !is_tls && let Ok(mut stream) = stream.into_std() {
        let head = "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Type: application/xml";
        // The socket does not block, and its empty buffer has room for the response.
        let _ = stream.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{BUSY}", BUSY.len()).as_bytes());
    }
}

/// Raises the soft limit on open files, which is often no higher than the default number of connections.
fn raise_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}
