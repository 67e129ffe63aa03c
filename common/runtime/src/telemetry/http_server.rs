//! Accepts HTTP/1 connections and passes their requests to a handler. Peers are not trusted, so the number of
//! connections, their lifetime and the size of a request are limited. A connection serves one request.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// The longest time from accepting a connection to closing it.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of open connections. The limit keeps file descriptors available for the rest of the process.
const MAX_CONNECTIONS: usize = 64;
/// The largest request, in bytes. Bodies are not read.
const REQUEST_BYTES: usize = 8 << 10;

/// Serves connections until the returned future is dropped.
pub(super) async fn serve<H, F>(listener: TcpListener, handler: H)
where
    H: Fn(Request<Incoming>) -> F + Clone + Send + 'static,
    F: Future<Output = Response<Full<Bytes>>> + Send + 'static,
{
    // The open connections, oldest first.
    let mut open: Vec<(IpAddr, JoinHandle<()>)> = Vec::new();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                open.retain(|(_, task)| !task.is_finished());
                open.push((peer.ip(), spawn_connection(stream, handler.clone())));
                if open.len() > MAX_CONNECTIONS {
                    let (_, task) = open.remove(to_close(&open));
                    task.abort();
                    // Wait for the task to end, because only then is its descriptor closed.
                    let _ = task.await;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "the HTTP endpoint cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

fn spawn_connection<H, F>(stream: TcpStream, handler: H) -> JoinHandle<()>
where
    H: Fn(Request<Incoming>) -> F + Send + 'static,
    F: Future<Output = Response<Full<Bytes>>> + Send + 'static,
{
    let service = service_fn(move |request| futures::FutureExt::map(handler(request), Ok::<_, !>));
    let connection = http1::Builder::new()
        .keep_alive(false)
        // Tools such as nc close their side as soon as they have sent the request.
        .half_close(true)
        .title_case_headers(true)
        .max_header_size(REQUEST_BYTES)
        // The timeout below covers the whole connection.
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(stream), service);
    crate::task::spawn(async move {
        if let Ok(Err(error)) = tokio::time::timeout(REQUEST_TIMEOUT, connection).await {
            tracing::debug!(%error, "an HTTP connection failed");
        }
    })
}

/// Selects the connection to close, which is the oldest connection from the address with the most connections. If new
/// connections were rejected instead, idle connections could lock out a metrics scraper.
fn to_close<T>(open: &[(IpAddr, T)]) -> usize {
    let count = |address: IpAddr| open.iter().filter(|(other, _)| *other == address).count();
    (0..open.len()).min_by_key(|index| Reverse(count(open[*index].0))).unwrap_or_default()
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpSocket;
    use tokio::time::Instant;

    use super::*;

    const GET: &str = "GET / HTTP/1.1\r\n\r\n";
    const OK: &str = "HTTP/1.1 200 ";

    async fn start() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        crate::task::spawn(serve(listener, |_| async { Response::new(Full::from("body")) }));
        address
    }

    /// Connects from 127.0.0.`host`.
    pub(crate) async fn connect(server: SocketAddr, host: u8) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        socket.connect(server).await.unwrap()
    }

    /// Returns the response, which is empty if the server has closed the connection.
    pub(crate) async fn send(mut stream: TcpStream, request: &str) -> String {
        let mut response = Vec::new();
        let _ = stream.write_all(request.as_bytes()).await;
        let _ = stream.read_to_end(&mut response).await;
        String::from_utf8(response).unwrap()
    }

    /// Keeps the paused clock from advancing until the returned sender is dropped. Tokio does not advance the clock
    /// while a blocking task runs, so this function starts such a task.
    fn hold_clock() -> std::sync::mpsc::Sender<()> {
        let (running, ended) = std::sync::mpsc::channel();
        tokio::task::spawn_blocking(move || ended.recv());
        running
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_limited_and_lock_nobody_out() {
        let _held = hold_clock();
        for (count, closed) in [(MAX_CONNECTIONS - 2, 0), (MAX_CONNECTIONS - 1, 1), (MAX_CONNECTIONS + 40, 42)] {
            let server = start().await;
            let slow_scraper = connect(server, 2).await;
            let mut idle = Vec::new();
            for _ in 0..count {
                idle.push(connect(server, 1).await);
            }
            assert!(send(connect(server, 1).await, GET).await.starts_with(OK));
            assert!(send(slow_scraper, GET).await.starts_with(OK));
            for (number, stream) in idle.into_iter().enumerate() {
                assert_eq!(send(stream, GET).await.is_empty(), number < closed, "{number} of {count}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_is_served_until_the_timeout() {
        let held = hold_clock();
        let (server, begun) = (start().await, Instant::now());
        let (slow, too_slow) = (connect(server, 1).await, connect(server, 1).await);
        // Connections are accepted in order, so once this request has a response, the timeouts of the first two
        // connections have begun.
        assert!(send(connect(server, 1).await, GET).await.starts_with(OK));
        tokio::time::advance(REQUEST_TIMEOUT - Duration::from_secs(1)).await;
        assert!(send(slow, GET).await.starts_with(OK));
        drop(held);
        assert_eq!(send(too_slow, "GET / HTTP/1.1\r\n").await, "");
        assert_eq!(begun.elapsed().as_secs(), REQUEST_TIMEOUT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn oversized_and_malformed_requests_get_an_error() {
        let _held = hold_clock();
        let server = start().await;
        let of_size = |bytes: usize| format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(bytes - GET.len()));
        for (request, status) in
            [(of_size(REQUEST_BYTES), 200), (of_size(REQUEST_BYTES + 1), 431), ("?\r\n".into(), 400)]
        {
            let response = send(connect(server, 1).await, &request).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{status}: {response}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_may_close_its_side_after_the_request() {
        let _held = hold_clock();
        let mut stream = connect(start().await, 1).await;
        stream.write_all(GET.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        assert!(send(stream, "").await.ends_with("body"));
    }
}
