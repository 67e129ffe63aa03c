//! A link is one connection to one server, together with its socket. A background task closes the connection if the
//! server is unresponsive, its port is unreachable, or the connection has been unused for some time. The task also
//! migrates the connection when this machine's address changes.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use quinn::crypto::HmacKey;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, ConnectionStats, Endpoint};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};

use super::admission::{Admission, shown_by};
use super::batching::BatchingRuntime;
use super::exit::{CLOSE_TIMEOUT, ExitWatch};
use super::lane::Lane;
use super::liveness::{Liveness, Sample, Verdict};
use super::observed::Observed;
use super::refusal::{Refusal, TOO_MANY, explain};
use super::socket::{TunedSocket, address_towards};
use super::tuning::{CONNECTION_WINDOW_BYTES, Side, Tuning};
use super::{CLOSE_DONE, CLOSE_NOBODY, CLOSE_UNREACHABLE, STREAM_ABORTED, chosen_protocol};
use crate::identity::{Closed, ShownCertificate};
use crate::transport::{TransportError, incompatibility};
use cairn_proto::protocol::{PROTOCOL, Role};
use cairn_runtime::telemetry::metric_names as names;

/// The configuration and shared state from which a transport creates its links.
pub(super) struct LinkMaker {
    pub(super) tuning: Tuning,
    pub(super) reset_key: Arc<dyn HmacKey>,
    pub(super) crypto: Arc<QuicClientConfig>,
    /// The role of this process.
    pub(super) role: Role,
    pub(super) admission: Admission,
    pub(super) observed: Arc<Observed>,
}

/// A connection counts as transferring data if it sends and receives at least this many bytes in total between two
/// polls. Keep-alive packets alone stay below this threshold.
const MOVING_BYTES: u64 = 16 << 10;

/// The local endpoint and source address of a connection.
struct Path {
    endpoint: Endpoint,
    tuning: Tuning,
    closed_port: Arc<Notify>,
    from: Option<IpAddr>,
    observed: Arc<Observed>,
}

impl Path {
    /// Migrates the connection if the source address of the route to the server has changed, for example from Wi-Fi to
    /// Ethernet. The connection and its requests continue.
    fn follow(&mut self, server: SocketAddr) {
        // An error means that there is currently no route to the server.
        let Ok(from) = address_towards(server) else { return };
        if self.from.replace(from).is_none_or(|before| before == from) {
            return;
        }
        let socket = TunedSocket::connect(server, &self.tuning, self.closed_port.clone());
        match socket.and_then(|socket| self.endpoint.rebind_abstract(socket)) {
            Ok(()) => tracing::info!(%server, %from, "this machine's address has changed; the connection continues \
                 from the new address"),
            Err(error) => tracing::warn!(%server, %from, %error, "cannot move the connection to this machine's new \
                 address"),
        }
    }
}

/// An established connection.
pub(super) struct Link {
    address: SocketAddr,
    connection: Connection,
    unreachable: AtomicBool,
    unresponsive: AtomicBool,
    born: Instant,
    /// The time at which the last request ended, in milliseconds since `born`.
    used_ms: AtomicU64,
    requests_in_progress: AtomicUsize,
    /// The number of requests in progress whose callers must learn promptly of a failure of the server.
    awaited: AtomicUsize,
    ended: AtomicU64,
    /// Whether the background task has stopped checking the server. The next awaited request notifies `needed`.
    is_quiet: AtomicBool,
    needed: Notify,
    /// The number of packets that had been sent when this side closed the connection.
    sent_before_close: OnceLock<u64>,
}

/// Keeps a link from being closed as unused while a request is in progress.
pub(super) struct LinkInUse<'a> {
    link: &'a Link,
    is_awaited: bool,
    /// Whether the connection was quiet before this request, so that the server may be gone unnoticed.
    pub(super) was_quiet: bool,
}

impl LinkInUse<'_> {
    /// Returns the connection, on which the caller opens streams.
    pub(super) fn connection(&self) -> &Connection {
        &self.link.connection
    }
}

impl Drop for LinkInUse<'_> {
    fn drop(&mut self) {
        // The cast cannot overflow, because a u64 of milliseconds covers 584 million years.
        self.link.used_ms.store(self.link.born.elapsed().as_millis() as u64, Ordering::Relaxed);
        self.link.ended.fetch_add(1, Ordering::Relaxed);
        self.link.awaited.fetch_sub(usize::from(self.is_awaited), Ordering::SeqCst);
        self.link.requests_in_progress.fetch_sub(1, Ordering::Release);
    }
}

impl LinkMaker {
    /// Connects to a server within the connect timeout. `server_name` specifies the cluster and the role that the
    /// server must have.
    pub(super) async fn connect(
        &self,
        address: SocketAddr,
        server_name: &str,
        lane: Lane,
    ) -> Result<Arc<Link>, TransportError> {
        let (tuning, side, lane) = (lane.tuning(self.role, &self.tuning), lane.side(self.role), lane.as_str());
        let unreachable = |reason: String| TransportError::Unreachable { address, reason };
        let closed_port = Arc::new(Notify::new());
        let socket = TunedSocket::connect(address, &tuning, closed_port.clone())
            .map_err(|e| unreachable(format!("cannot open a UDP socket to it: {e}")))?;
        let endpoint = Endpoint::new_with_abstract_socket(
            tuning.endpoint(self.reset_key.clone()),
            None,
            socket,
            Arc::new(BatchingRuntime),
        )
        .map_err(|e| unreachable(format!("cannot open a UDP socket to it: {e}")))?;
        let mut config = ClientConfig::new(self.crypto.clone());
        config.transport_config(Arc::new(tuning.transport(address.ip(), side)));
        let connecting = endpoint
            .connect_with(config, address, server_name)
            .map_err(|e| unreachable(format!("cannot start a connection: {e}")))?;
        let exit = ExitWatch::new();
        let connection = tokio::select! {
            biased;
            () = exit.exiting() => return Err(unreachable("this process is exiting".to_owned())),
            result = tokio::time::timeout(self.tuning.connect_timeout, connecting) => match result {
                Ok(Ok(connection)) => connection,
                Ok(Err(error)) => return Err(unsent(address, &error)),
                Err(_) => return Err(unreachable(format!("no answer to a handshake within {} ms; is the server \
                     running, and does the firewall allow UDP?", self.tuning.connect_timeout.as_millis()))),
            },
            () = closed_port.notified() => return Err(unreachable(NOBODY.to_owned())),
        };
        self.check_protocol(address, &connection)?;
        let server = self.admit(address, &connection).await?;
        cairn_runtime::task::spawn(open_window_when_confirmed(connection.clone()));
        self.observed.admitted.lock().insert(address, self.admission.server(&server));
        let link = Arc::new(Link {
            address,
            connection,
            unreachable: AtomicBool::new(false),
            unresponsive: AtomicBool::new(false),
            born: Instant::now(),
            used_ms: AtomicU64::new(0),
            requests_in_progress: AtomicUsize::new(0),
            awaited: AtomicUsize::new(0),
            ended: AtomicU64::new(0),
            is_quiet: AtomicBool::new(false),
            needed: Notify::new(),
            sent_before_close: OnceLock::new(),
        });
        let (from, observed) = (address_towards(address).ok(), self.observed.clone());
        let path = Path { endpoint, tuning, closed_port, from, observed };
        // The connection is counted before any request can use it. `watch` subtracts it again.
        metrics::gauge!(names::TRANSPORT_CONNECTIONS, "side" => "client", "lane" => lane).increment(1.0);
        cairn_runtime::task::spawn(link.clone().watch(path, (side, lane), self.admission.clone(), server, exit));
        Ok(link)
    }

    /// Rejects a server that has chosen an earlier protocol, before any request is sent to that server.
    fn check_protocol(&self, address: SocketAddr, connection: &Connection) -> Result<(), TransportError> {
        let Some(protocol) = chosen_protocol(connection).filter(|protocol| *protocol < PROTOCOL) else { return Ok(()) };
        let reason = incompatibility::of_server(Some(protocol));
        // A metadata server calls its peers in the background. All other programs report the error themselves.
        if self.role == Role::Metadata {
            self.admission.note_incompatible(connection, protocol, &reason);
        }
        connection.close(CLOSE_NOBODY, reason.as_bytes());
        Err(TransportError::OtherProtocol { address, reason, is_earlier: true })
    }

    /// Rejects a server that the access list does not admit, before any request is sent to that server.
    async fn admit(&self, address: SocketAddr, connection: &Connection) -> Result<ShownCertificate, TransportError> {
        let identity = |reason: String| TransportError::Identity { address, reason };
        let shown = shown_by(connection).map_err(|error| identity(error.to_string()))?;
        let shown = shown.ok_or_else(|| identity("it presented no certificate".to_owned()))?;
        // If the access list does not admit the server, report the server as unreachable. The problem is the server's
        // certificate and not the caller's, so the caller should try the other servers.
        let reason = match self.admission.admit(connection, &shown).await {
            Ok(()) => return Ok(shown),
            Err(Closed::Refused(why)) => format!("the certificate of {} is refused: {why}", shown.key.name),
            Err(why @ Closed::NoList) => why.to_string(),
        };
        Err(TransportError::Unreachable { address, reason })
    }
}

/// Lifts the limit on a new connection's data once the server has confirmed the handshake. quinn has no event for that.
async fn open_window_when_confirmed(connection: Connection) {
    while connection.stats().frame_rx.handshake_done == 0 && connection.close_reason().is_none() {
        tokio::time::sleep((connection.rtt() / 4).max(Duration::from_millis(1))).await;
    }
    connection.set_send_window(u64::from(CONNECTION_WINDOW_BYTES));
}

const NOBODY: &str = "nothing is listening there (port unreachable); is the server running?";

/// Returns the error for a request that was not sent.
pub(super) fn unsent(address: SocketAddr, error: &ConnectionError) -> TransportError {
    match explain(error) {
        Refusal::Identity(reason) => TransportError::Identity { address, reason },
        Refusal::Protocol(reason) => TransportError::OtherProtocol { address, reason, is_earlier: false },
        Refusal::Broken(reason) => TransportError::Unreachable { address, reason },
    }
}

impl Link {
    /// Marks the link as in use by a request until the returned guard is dropped. The server is pinged during an
    /// awaited request.
    pub(super) fn begin_request(&self, is_awaited: bool) -> LinkInUse<'_> {
        self.requests_in_progress.fetch_add(1, Ordering::Relaxed);
        self.awaited.fetch_add(usize::from(is_awaited), Ordering::SeqCst);
        // The flag stays set until the next check, because all requests that start before it are equally in doubt.
        let was_quiet = is_awaited && self.is_quiet.load(Ordering::SeqCst);
        if was_quiet {
            self.needed.notify_one();
        }
        LinkInUse { link: self, is_awaited, was_quiet }
    }

    /// Returns whether a request is in progress.
    pub(super) fn is_in_use(&self) -> bool {
        self.requests_in_progress.load(Ordering::Acquire) > 0
    }

    /// Returns whether the connection has ended because the server's process no longer exists.
    pub(super) fn has_lost_its_server(&self) -> bool {
        let is_reset = matches!(self.connection.close_reason(), Some(ConnectionError::Reset));
        is_reset || self.unreachable.load(Ordering::Relaxed)
    }

    /// Makes the server send a packet. quinn cannot send a ping on demand, but servers silently acknowledge
    /// a stream that is reset at once. Returns false if all streams are in use.
    fn ping(&self) -> bool {
        let streams = self.connection.open_bi().now_or_never().and_then(Result::ok);
        streams.is_some_and(|(mut send, _)| send.reset(STREAM_ABORTED).is_ok())
    }

    /// Pings the server or closes the connection if necessary. Returns false if no check is needed before the next
    /// request.
    fn check_server(&self, liveness: &mut Liveness, stats: &ConnectionStats, tuning: &Tuning) -> bool {
        let is_awaited = || self.awaited.load(Ordering::SeqCst) > 0;
        let (received, ended) = (stats.udp_rx.datagrams, self.ended.load(Ordering::Relaxed));
        let verdict =
            liveness.check(Sample { received, ended, is_awaited: is_awaited(), round_trip: stats.path.rtt }, tuning);
        // A notification from before this check would start the next check although no request has been sent.
        self.needed.notified().now_or_never();
        self.is_quiet.store(verdict == Verdict::Quiet, Ordering::SeqCst);
        match verdict {
            // A request that has begun since the sample may have missed the flag.
            Verdict::Quiet => return is_awaited(),
            Verdict::Ping if !self.ping() => *liveness = Liveness::default(),
            Verdict::Busy | Verdict::Ping => {}
            Verdict::Unresponsive => {
                self.unresponsive.store(true, Ordering::Relaxed);
                self.connection.close(CLOSE_UNREACHABLE, b"unresponsive");
            }
        }
        true
    }

    /// Returns whether the connection is still open, as far as this side knows.
    pub(super) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Returns the error for a request that may have reached the server.
    pub(super) fn sent(&self, error: &ConnectionError) -> TransportError {
        let address = self.address;
        let is_unresponsive = self.unresponsive.load(Ordering::Relaxed);
        match explain(if is_unresponsive { &ConnectionError::TimedOut } else { error }) {
            Refusal::Identity(_) | Refusal::Protocol(_) => unsent(address, error),
            Refusal::Broken(_) if self.unreachable.load(Ordering::Relaxed) => {
                TransportError::NoAnswer { address, reason: NOBODY.to_owned() }
            }
            Refusal::Broken(reason) if reason == TOO_MANY => TransportError::Unreachable { address, reason },
            Refusal::Broken(reason) => TransportError::NoAnswer { address, reason },
        }
    }

    /// Returns the error if the connection was closed because a certificate or the protocol was rejected.
    pub(super) fn rejection(&self) -> Option<TransportError> {
        Some(unsent(self.address, &self.connection.close_reason()?))
            .filter(|error| !matches!(error, TransportError::Unreachable { .. }))
    }

    /// Waits until the connection has ended.
    pub(super) async fn closed(&self) {
        self.connection.closed().await;
    }

    pub(super) fn close(&self) {
        if self.is_open() {
            self.sent_before_close.get_or_init(|| self.connection.stats().udp_tx.datagrams);
            self.connection.close(CLOSE_DONE, b"done");
        }
    }

    /// Waits until the packet of [`Self::close`] has left. quinn itself can only wait for three further round trips.
    async fn close_sent(&self) {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while self.sent_before_close.get() == Some(&self.connection.stats().udp_tx.datagrams)
            && Instant::now() < deadline
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn watch(
        self: Arc<Self>,
        mut path: Path,
        (side, lane): (Side, &'static str),
        admission: Admission,
        server: ShownCertificate,
        exit: ExitWatch,
    ) {
        let (unused, closed_port) = (path.tuning.unused_timeout, path.closed_port.clone());
        let mut check = tokio::time::interval(unused / 4);
        let mut look = tokio::time::interval(path.tuning.keep_alive);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut moved_bytes, mut liveness, mut is_looking) = (0, Liveness::default(), true);
        let mut revoked = std::pin::pin!(admission.close_when_revoked(&self.connection, Some(&server)));
        let mut exiting = std::pin::pin!(exit.exiting());
        loop {
            tokio::select! {
                () = &mut exiting => {
                    self.close();
                    break;
                }
                () = &mut revoked => {
                    tracing::warn!(server = %self.address, lane, "connection closed: the server's certificate was revoked");
                    break;
                }
                reason = self.connection.closed() => {
                    let path = self.connection.stats().path;
                    tracing::debug!(
                        server = %self.address, lane, %reason, rtt_us = path.rtt.as_micros(), mtu = path.current_mtu,
                        sent = path.sent_packets, lost = path.lost_packets, congestion = path.congestion_events,
                        window = path.cwnd, "connection ended"
                    );
                    break;
                }
                () = closed_port.notified() => {
                    self.unreachable.store(true, Ordering::Relaxed);
                    self.connection.close(CLOSE_UNREACHABLE, b"port unreachable");
                }
                () = self.needed.notified(), if !is_looking => {
                    is_looking = true;
                    look.reset();
                }
                _ = look.tick(), if is_looking => {
                    let stats = self.connection.stats();
                    let bytes = stats.udp_tx.bytes + stats.udp_rx.bytes;
                    if bytes.saturating_sub(std::mem::replace(&mut moved_bytes, bytes)) >= MOVING_BYTES {
                        path.observed.moving.note(self.address, path.tuning.keep_alive);
                    }
                    path.observed.note_round_trip(self.address, stats.path.rtt);
                    if !self.address.ip().is_loopback() {
                        path.follow(self.address);
                    }
                    is_looking = side == Side::PingingClient || self.check_server(&mut liveness, &stats, &path.tuning);
                }
                _ = check.tick() => {
                    let is_idle = !self.is_in_use();
                    let used = Duration::from_millis(self.used_ms.load(Ordering::Relaxed));
                    if is_idle && self.born.elapsed().saturating_sub(used) > unused {
                        self.close();
                    }
                }
            }
        }
        metrics::gauge!(names::TRANSPORT_CONNECTIONS, "side" => "client", "lane" => lane).decrement(1.0);
        self.close_sent().await;
    }
}
