//! The HTTP endpoint of a program: metrics for Prometheus at any path, and pages for people, if the program has some.
//! It answers one small request a connection, changes nothing, and trusts nobody: no input is kept.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::host_names::HostNames;
use super::prometheus;

/// One request, from accept to close.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most connections that are kept open. The rest of the program needs its file descriptors.
const MAX_CONNECTIONS: usize = 64;
/// The response to a request for a page under a host name that is not this machine's.
const UNKNOWN_HOST: &str = "The status page is not served under this host name. Use the server's IP address, or add the \
                            name to `status_page_hosts` in its configuration.\n";
/// Largest request that is read, in bytes.
const REQUEST_BYTES: usize = 8 << 10;
/// What scripts of a page may do: talk to this endpoint.
const PAGE_RIGHTS: &str = "default-src 'none'; connect-src 'self'; img-src data:; script-src 'unsafe-inline'; \
                           style-src 'unsafe-inline'; frame-ancestors 'none'";

/// An endpoint that could not be started.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The address cannot be bound.
    #[error("cannot serve metrics on {address}: {source}; change `metrics` in the configuration, or leave it out")]
    Bind {
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: std::io::Error,
    },
    /// `telemetry::init` was not called, or another recorder was there before.
    #[error("metrics are not recorded in this process: telemetry::init must come first")]
    NotInstalled,
}

/// A page.
pub struct Page {
    /// Its type, for the header.
    pub content_type: &'static str,
    /// Its text.
    pub body: String,
}

/// What a program shows beside its metrics.
#[async_trait]
pub trait Pages: Send + Sync + 'static {
    /// The page at a path. None: there is none, and the metrics are the answer.
    async fn page(&self, path: &str) -> Option<Page>;
}

/// Set once, when the program has begun to serve.
type Shown = Arc<OnceLock<(Arc<dyn Pages>, Option<HostNames>)>>;

/// The running endpoint; ends when dropped.
pub struct MetricsServer {
    local_address: SocketAddr,
    shown: Shown,
    task: JoinHandle<()>,
}

impl MetricsServer {
    /// The bound address, with the real port.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// From here on it shows these pages, too: under the names of this machine and `hosts`, or under any name if that is None.
    pub fn show(&self, pages: Arc<dyn Pages>, hosts: Option<&[String]>) {
        // A program has one set of them.
        let _ = self.shown.set((pages, hosts.map(HostNames::of_this_machine)));
    }
}

impl Drop for MetricsServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Serves this process's metrics; must be called inside a tokio runtime, after `telemetry::init`.
pub async fn serve_metrics(address: SocketAddr) -> Result<MetricsServer, TelemetryError> {
    if !prometheus::is_installed() {
        return Err(TelemetryError::NotInstalled);
    }
    let failed = |source| TelemetryError::Bind { address, source };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let local_address = listener.local_addr().map_err(failed)?;
    let shown = Shown::default();
    let task = tokio::spawn(serve(listener, shown.clone()));
    tracing::info!(address = %local_address, "metrics on http://{local_address}/metrics");
    Ok(MetricsServer { local_address, shown, task })
}

async fn serve(listener: TcpListener, shown: Shown) {
    // The oldest comes first.
    let mut open: Vec<(IpAddr, JoinHandle<()>)> = Vec::new();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let shown = shown.clone();
                let task = async move { drop(tokio::time::timeout(REQUEST_TIMEOUT, answer(stream, &shown)).await) };
                open.retain(|(_, task)| !task.is_finished());
                open.push((peer.ip(), tokio::spawn(task)));
                if open.len() > MAX_CONNECTIONS {
                    let (_, task) = open.remove(to_close(&open));
                    task.abort();
                    // The descriptor is closed when the task has ended.
                    let _ = task.await;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "metrics endpoint cannot accept");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Selects the oldest connection of the address that has the most. Refusing new connections instead would let idle ones
/// lock out a scraper.
fn to_close<T>(open: &[(IpAddr, T)]) -> usize {
    let count = |address: IpAddr| open.iter().filter(|(other, _)| *other == address).count();
    (0..open.len()).min_by_key(|index| Reverse(count(open[*index].0))).unwrap_or_default()
}

async fn answer(mut stream: TcpStream, shown: &Shown) -> std::io::Result<()> {
    let mut request = Vec::new();
    while !request.windows(4).any(|w| w == b"\r\n\r\n") {
        if request.len() > REQUEST_BYTES || stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let (status, page) = match request.strip_prefix(b"GET ") {
        Some(rest) => found(&String::from_utf8_lossy(rest), shown).await,
        None => ("405 Method Not Allowed", Page { content_type: "text/plain", body: "only GET\n".to_owned() }),
    };
    let Page { content_type, body } = page;
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\nConnection: close\r\n\
         Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nContent-Security-Policy: {PAGE_RIGHTS}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    stream.shutdown().await
}

/// What is at the path that a request begins with. Metrics are everywhere, also at the root, unless a browser asks.
async fn found(request: &str, shown: &Shown) -> (&'static str, Page) {
    let path = request.split([' ', '?']).next().unwrap_or_default();
    let request = request.to_ascii_lowercase();
    let is_browser = request.contains("text/html");
    if (path != "/" || is_browser)
        && let Some((pages, names)) = shown.get()
        && let Some(page) = pages.page(path).await
    {
        // Browsers always send the header.
        let mut hosts = request.lines().filter_map(|line| line.strip_prefix("host:"));
        return match names.as_ref().is_none_or(|names| hosts.all(|host| names.accept(host.trim()))) {
            true => ("200 OK", page),
            false => ("403 Forbidden", Page { content_type: "text/plain", body: UNKNOWN_HOST.to_owned() }),
        };
    }
    ("200 OK", Page { content_type: "text/plain; version=0.0.4; charset=utf-8", body: prometheus::render() })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    const SCRAPE: &str = "GET /metrics HTTP/1.1\r\n\r\n";

    struct Secret;

    #[async_trait]
    impl Pages for Secret {
        async fn page(&self, path: &str) -> Option<Page> {
            matches!(path, "/" | "/status.json").then(|| Page { content_type: "text/plain", body: "secret".to_owned() })
        }
    }

    async fn start() -> MetricsServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (local_address, shown) = (listener.local_addr().unwrap(), Shown::default());
        MetricsServer { local_address, shown: shown.clone(), task: tokio::spawn(serve(listener, shown)) }
    }

    /// Connects from 127.0.0.`host`.
    async fn connect(server: &MetricsServer, host: u8) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        socket.connect(server.local_address()).await.unwrap()
    }

    /// Returns the response, which is empty if the server has closed the connection.
    async fn send(mut stream: TcpStream, request: &str) -> String {
        let mut response = String::new();
        let _ = stream.write_all(request.as_bytes()).await;
        let _ = stream.read_to_string(&mut response).await;
        response
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connections_are_limited_and_lock_nobody_out() {
        // A running blocking task keeps the paused clock from advancing, so no connection times out.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv());
        for (count, closed) in [(MAX_CONNECTIONS - 2, 0), (MAX_CONNECTIONS - 1, 1), (MAX_CONNECTIONS + 40, 42)] {
            let server = start().await;
            let slow_scraper = connect(&server, 2).await;
            let mut idle = Vec::new();
            for _ in 0..count {
                idle.push(connect(&server, 1).await);
            }
            assert!(send(connect(&server, 1).await, SCRAPE).await.starts_with("HTTP/1.1 200 "));
            assert!(send(slow_scraper, SCRAPE).await.starts_with("HTTP/1.1 200 "));
            for (number, stream) in idle.into_iter().enumerate() {
                assert_eq!(send(stream, SCRAPE).await.is_empty(), number < closed, "{number} of {count}");
            }
        }
    }

    #[tokio::test]
    async fn pages_are_refused_under_foreign_host_names_and_metrics_are_not() {
        let server = start().await;
        server.show(Arc::new(Secret), Some(&["status.example.org".to_owned()]));
        let get = async |path: &str, host: &str| {
            let request = format!("GET {path} HTTP/1.1\r\nAccept: text/html\r\nHost: {host}\r\n\r\n");
            send(connect(&server, 1).await, &request).await
        };
        let system = rustix::system::uname();
        for path in ["/", "/status.json", "/status.json?a"] {
            for host in ["127.0.0.1:9001", "status.example.org", &system.nodename().to_string_lossy()] {
                assert!(get(path, host).await.ends_with("secret"), "{path} at {host}");
            }
            let refused = get(path, "example.net:9001").await;
            assert!(refused.starts_with("HTTP/1.1 403 ") && refused.ends_with(UNKNOWN_HOST), "{refused}");
        }
        assert!(get("/metrics", "example.net:9001").await.starts_with("HTTP/1.1 200 "));
    }

    #[tokio::test]
    async fn without_a_list_of_hosts_pages_are_served_under_any_name() {
        let server = start().await;
        server.show(Arc::new(Secret), None);
        let request = "GET /status.json HTTP/1.1\r\nHost: example.net\r\n\r\n";
        assert!(send(connect(&server, 1).await, request).await.ends_with("secret"));
    }
}
