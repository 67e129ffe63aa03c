//! The HTTP endpoint of a daemon. The endpoint serves health checks, and also status pages if the daemon has such
//! pages. Every other path returns the Prometheus metrics. All requests are read-only.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::health::Health;
use super::host_names::HostNames;
use super::{http_server, prometheus};
use cairn_proto::printable::Printable;

/// The response to a page request whose host name does not belong to this machine.
const UNKNOWN_HOST: &str = "The status page is not served under this host name. Use the server's IP address, or add the \
                            name to `status_page_hosts` in its configuration.\n";
/// The prefix of the paths that ask whether servers may be stopped. The servers' names follow, separated by commas.
const MAY_STOP: &str = "/may-stop/";
/// The content security policy of the pages. Their scripts may connect only to this endpoint.
const PAGE_RIGHTS: &str = "default-src 'none'; connect-src 'self'; img-src data:; script-src 'unsafe-inline'; \
                           style-src 'unsafe-inline'; frame-ancestors 'none'";

/// An endpoint that could not be started.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The address cannot be bound.
    #[error("cannot serve metrics on {address}: {source}; change or remove `metrics` in the configuration")]
    Bind {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// `telemetry::init` was not called, or another metrics recorder was already installed.
    #[error("metrics are not recorded in this process: telemetry::init must be called first")]
    NotInstalled,
}

/// A page.
pub struct Page {
    /// The value of the `Content-Type` header.
    pub content_type: &'static str,
    /// The response body.
    pub body: String,
}

/// The pages that a daemon serves in addition to its metrics.
#[async_trait]
pub trait Pages: Send + Sync + 'static {
    /// Returns the page at `path`, or `None` if there is no such page, in which case the metrics are served.
    async fn page(&self, path: &str) -> Option<Page>;

    /// Checks whether the named servers may be stopped at the same time. The error states why they may not.
    async fn may_stop(&self, names: &[String]) -> Result<(), String>;
}

/// What the endpoint serves besides the metrics.
#[derive(Default)]
struct Routes {
    health: Health,
    /// The pages and the allowed host names. They are set once, when the daemon has started serving.
    pages: OnceLock<(Arc<dyn Pages>, Option<HostNames>)>,
}

/// A running endpoint, which stops when this value is dropped.
pub struct MetricsServer {
    local_address: SocketAddr,
    routes: Arc<Routes>,
    task: JoinHandle<()>,
}

impl MetricsServer {
    async fn bind(address: SocketAddr) -> std::io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let (local_address, routes) = (listener.local_addr()?, Arc::<Routes>::default());
        let served = routes.clone();
        let task = crate::task::spawn(http_server::serve(listener, move |request| respond(served.clone(), request)));
        Ok(Self { local_address, routes, task })
    }

    /// Returns the health that `/healthz` and `/readyz` report.
    pub fn health(&self) -> Health {
        self.routes.health.clone()
    }

    /// Returns the bound address, including the port that was actually assigned.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Starts serving the given pages. They are served under this machine's host names and those in `hosts`, or under
    /// any name if `hosts` is `None`.
    pub fn show(&self, pages: Arc<dyn Pages>, hosts: Option<&[String]>) {
        // A daemon has only one set of pages, so a second call is ignored.
        let _ = self.routes.pages.set((pages, hosts.map(HostNames::of_this_machine)));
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
    let server = MetricsServer::bind(address).await.map_err(|source| TelemetryError::Bind { address, source })?;
    let address = server.local_address;
    tracing::info!(%address, "metrics on http://{address}/metrics");
    Ok(server)
}

/// Responds to a request. HEAD is handled like GET, and the HTTP library (hyper) omits the body.
async fn respond(routes: Arc<Routes>, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let (request, _) = request.into_parts();
    let (status, page) = match request.uri.path() {
        _ if !matches!(request.method, Method::GET | Method::HEAD) => {
            (StatusCode::METHOD_NOT_ALLOWED, plain("only GET and HEAD\n"))
        }
        "/healthz" => checked(routes.health.liveness().await),
        "/readyz" => checked(routes.health.readiness().await),
        path if path.starts_with(MAY_STOP) => checked(may_stop(&routes, &path[MAY_STOP.len()..]).await),
        _ => page_or_metrics(&routes, &request).await,
    };
    let mut response = Response::new(Full::from(page.body));
    *response.status_mut() = status;
    let headers = [
        (header::CONTENT_TYPE, page.content_type),
        (header::ALLOW, "GET, HEAD"),
        (header::CONNECTION, "close"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, PAGE_RIGHTS),
    ];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

fn plain(text: impl Into<String>) -> Page {
    Page { content_type: "text/plain", body: text.into() }
}

fn checked(result: Result<(), String>) -> (StatusCode, Page) {
    match result {
        Ok(()) => (StatusCode::OK, plain("ok\n")),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, plain(format!("{}\n", Printable(&reason)))),
    }
}

/// A program that cannot tell refuses, so that no caller mistakes the metrics for permission.
async fn may_stop(routes: &Routes, names: &str) -> Result<(), String> {
    let (pages, _) = routes.pages.get().ok_or("this program cannot tell: ask a metadata server that has started")?;
    pages.may_stop(&names.split(',').map(str::to_owned).collect::<Vec<_>>()).await
}

/// Serves the page at the request's path, or the metrics if there is no such page. At `/`, only browsers get the page.
async fn page_or_metrics(routes: &Routes, request: &Parts) -> (StatusCode, Page) {
    let values = |name: header::HeaderName| {
        let values = request.headers.get_all(name).into_iter();
        values.map(|value| String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase())
    };
    let path = request.uri.path();
    let is_browser = values(header::ACCEPT).any(|accepted| accepted.contains("text/html"));
    if (path != "/" || is_browser)
        && let Some((pages, names)) = routes.pages.get()
        && let Some(page) = pages.page(path).await
    {
        // A request without a `Host` header is accepted. This is safe because the host name check only has to stop
        // browsers, and browsers always send that header.
        let mut hosts = values(header::HOST).chain(request.uri.host().map(str::to_owned));
        return match names.as_ref().is_none_or(|names| hosts.all(|host| names.accept(&host))) {
            true => (StatusCode::OK, page),
            false => (StatusCode::FORBIDDEN, plain(UNKNOWN_HOST)),
        };
    }
    (StatusCode::OK, Page { content_type: "text/plain; version=0.0.4; charset=utf-8", body: prometheus::render() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service_notify::Probe;
    use crate::telemetry::http_server::tests::{connect, send};

    struct Secret;

    #[async_trait]
    impl Pages for Secret {
        async fn page(&self, path: &str) -> Option<Page> {
            matches!(path, "/" | "/status.json").then(|| Page { content_type: "text/plain", body: "secret".to_owned() })
        }

        async fn may_stop(&self, names: &[String]) -> Result<(), String> {
            if names.len() == 1 { Ok(()) } else { Err(names.join(" and ")) }
        }
    }

    async fn start() -> MetricsServer {
        MetricsServer::bind(([127, 0, 0, 1], 0).into()).await.unwrap()
    }

    async fn ask(server: &MetricsServer, request: &str) -> String {
        send(connect(server.local_address(), 1).await, request).await
    }

    #[tokio::test]
    async fn head_returns_the_headers_of_get_and_other_methods_are_refused() {
        let server = start().await;
        server.show(Arc::new(Secret), None);
        for (method, body) in [("GET", "secret"), ("HEAD", "")] {
            let response = ask(&server, &format!("{method} /status.json HTTP/1.1\r\n\r\n")).await;
            let (head, rest) = response.split_once("\r\n\r\n").unwrap();
            assert_eq!(rest, body);
            for expected in [
                "HTTP/1.1 200 OK",
                "Content-Type: text/plain",
                "Content-Length: 6",
                "Connection: close",
                "Cache-Control: no-store",
                "X-Content-Type-Options: nosniff",
                &format!("Content-Security-Policy: {PAGE_RIGHTS}"),
            ] {
                assert_eq!(head.lines().filter(|line| *line == expected).count(), 1, "{expected}: {head}");
            }
        }
        let refused = ask(&server, "POST /readyz HTTP/1.1\r\n\r\n").await;
        assert!(refused.starts_with("HTTP/1.1 405 ") && refused.contains("Allow: GET, HEAD"), "{refused}");
        for path in ["/", "/metrics", "/other?a"] {
            let response = ask(&server, &format!("GET {path} HTTP/1.0\r\nAccept: */*\r\n\r\n")).await;
            assert!(response.contains(" 200 OK") && response.contains("version=0.0.4"), "{response}");
        }
    }

    #[tokio::test]
    async fn health_checks_follow_the_program_under_any_host_name() {
        let server = start().await;
        server.show(Arc::new(Secret), Some(&[]));
        let expect = async |path: &str, status: u16, body: &str| {
            let response = ask(&server, &format!("GET {path} HTTP/1.1\r\nHost: example.net\r\n\r\n")).await;
            let is_expected = response.starts_with(&format!("HTTP/1.1 {status} ")) && response.ends_with(body);
            assert!(is_expected, "{path}: {response}");
        };
        expect("/healthz", 200, "\nok\n").await;
        expect("/readyz", 503, "the program is starting\n").await;
        server.health().alive_if(&[Probe::new("part", || async {})]);
        server.health().ready_if(|| async { Ok(()) });
        expect("/readyz?a", 200, "\nok\n").await;
        server.health().not_ready("two\nlines");
        expect("/readyz", 503, "two\\nlines\n").await;
        server.health().stopping();
        expect("/readyz", 503, "the program is stopping\n").await;
        expect("/healthz", 200, "\nok\n").await;
    }

    #[tokio::test]
    async fn only_a_program_with_pages_lets_servers_stop() {
        let server = start().await;
        let expect = async |names: &str, status: u16, body: &str| {
            let response = ask(&server, &format!("GET /may-stop/{names} HTTP/1.0\r\n\r\n")).await;
            assert!(response.contains(&format!(" {status} ")) && response.ends_with(body), "{names}: {response}");
        };
        expect("a", 503, "ask a metadata server that has started\n").await;
        server.show(Arc::new(Secret), Some(&[]));
        expect("a", 200, "\nok\n").await;
        expect("a,b", 503, "\na and b\n").await;
    }

    #[tokio::test]
    async fn pages_are_refused_under_foreign_host_names_and_metrics_are_not() {
        let server = start().await;
        server.show(Arc::new(Secret), Some(&["status.example.org".to_owned()]));
        let get = async |path: &str, host: &str| {
            let request = format!("GET {path} HTTP/1.1\r\nAccept: text/html\r\nHost: {host}\r\n\r\n");
            ask(&server, &request).await
        };
        let system = rustix::system::uname();
        for path in ["/", "/status.json", "/status.json?a"] {
            for host in ["127.0.0.1:9001", "status.example.org", &system.nodename().to_string_lossy()] {
                assert!(get(path, host).await.ends_with("secret"), "{path} at {host}");
            }
            let refused = get(path, "example.net:9001").await;
            assert!(refused.starts_with("HTTP/1.1 403 ") && refused.ends_with(UNKNOWN_HOST), "{refused}");
        }
        assert!(get("http://example.net/status.json", "localhost").await.starts_with("HTTP/1.1 403 "));
        assert!(get("/metrics", "example.net:9001").await.starts_with("HTTP/1.1 200 "));
    }

    #[tokio::test]
    async fn without_a_list_of_hosts_pages_are_served_under_any_name() {
        let server = start().await;
        server.show(Arc::new(Secret), None);
        let request = "GET /status.json HTTP/1.1\r\nHost: example.net\r\n\r\n";
        assert!(ask(&server, request).await.ends_with("secret"));
    }
}
