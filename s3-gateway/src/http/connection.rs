//! Serves one connection, from the TLS handshake to the close, and records each of its requests.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::{Duration, Instant};

use cairn_runtime::telemetry::metric_names::{S3_REQUEST_SECONDS, S3_REQUESTS};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::limits::{ConnectionLimits, Limit, MAX_HEADER_BYTES, MAX_HEADERS};
use super::stall::{TimedBody, TimedSocket};
use crate::gateway::{Gateway, Operation};

/// The maximum size of a connection's buffer, in each direction.
const BUFFER_BYTES: usize = 256 << 10;
/// How long the gateway discards incoming data after its last response. Closing a socket that has unread data resets
/// the connection, and a client that is still sending a refused body would then never see the error.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// An accepted connection.
pub(super) struct Connection {
    pub(super) gateway: Gateway,
    pub(super) limits: ConnectionLimits,
    pub(super) client: SocketAddr,
    /// Changes when the gateway stops.
    pub(super) stopping: watch::Receiver<()>,
}

impl Connection {
    /// Serves the connection until it is closed.
    pub(super) async fn serve(mut self, socket: TcpStream, tls: Option<TlsAcceptor>) {
        // Nagle's algorithm would delay a small body that is written after its headers.
        if let Err(error) = socket.set_nodelay(true) {
            tracing::debug!(client = %self.client, %error, "cannot set TCP_NODELAY");
        }
        let socket = TimedSocket::new(socket, self.limits.idle_timeout);
        let Some(tls) = tls else { return self.serve_http(socket).await };
        let handshake = tokio::select! {
            handshake = timeout(self.limits.header_timeout, tls.accept(socket)) => handshake,
            _ = self.stopping.changed() => return,
        };
        match handshake {
            Ok(Ok(stream)) => self.serve_http(stream).await,
            Ok(Err(error)) => tracing::debug!(client = %self.client, %error, "the TLS handshake failed"),
            Err(_) => Limit::HeaderTime.count(),
        }
    }

    async fn serve_http(self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        let Self { gateway, limits, client, mut stopping } = self;
        let service = service_fn(move |request| respond(gateway.clone(), limits.idle_timeout, client, request));
        let result = {
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(limits.header_timeout)
                .max_header_size(MAX_HEADER_BYTES)
                .max_headers(MAX_HEADERS)
                .max_buf_size(BUFFER_BYTES)
                .serve_connection(TokioIo::new(&mut stream), service);
            let mut connection = pin!(connection);
            tokio::select! {
                result = connection.as_mut() => result,
                _ = stopping.changed() => {
                    connection.as_mut().graceful_shutdown();
                    return drop(connection.await);
                }
            }
        };
        match result {
            Ok(()) => {}
            Err(error) if error.is_parse_too_large() => Limit::HeaderSize.count(),
            Err(error) if error.is_parse() => {}
            Err(error) if error.is_timeout() => return Limit::HeaderTime.count(),
            Err(error) => return tracing::debug!(%client, %error, "the connection failed"),
        }
        let linger = async {
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        // The connection is closed whatever the outcome is.
        let _ = timeout(LINGER_TIMEOUT, linger).await;
    }
}

async fn respond(
    gateway: Gateway,
    idle_timeout: Duration,
    client: SocketAddr,
    request: Request<Incoming>,
) -> Result<Response<s3s::Body>, !> {
    let (begun, uri) = (Instant::now(), request.uri().clone());
    let request = request.map(|body| match body.is_end_stream() {
        true => s3s::Body::from(body),
        false => s3s::Body::http_body(TimedBody::new(body, idle_timeout)),
    });
    let response = gateway.call(request).await;
    let operation = response.extensions().get::<Operation>().map_or("none", |operation| operation.0);
    let (status, took) = (response.status(), begun.elapsed());
    metrics::counter!(S3_REQUESTS, "operation" => operation, "status" => status.as_str().to_owned()).increment(1);
    metrics::histogram!(S3_REQUEST_SECONDS, "operation" => operation).record(took);
    // The query and the headers are omitted, because they contain signatures that could be used again.
    tracing::debug!(%client, operation, path = uri.path(), status = status.as_u16(), ?took, "responded");
    Ok(response)
}
