//! The client side of the QUIC transport. Each call uses one stream of a pooled connection. The timeout covers the
//! whole call, including connection setup. If the connection turns out to be dead before the first byte is sent, the
//! call is retried once. So is a call to a chunk server whose process has ended while the connection was quiet, because
//! the requests of chunk servers may be repeated. A call of a command is repeated until its timeout while the server has
//! too many connections. No other call is retried.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ReadError, RecvStream, SendStream, WriteError};

use super::admission::Admission;
use super::lane::{BulkLanes, Lane};
use super::link::{Link, LinkMaker, unsent};
use super::observed::Observed;
use super::pool::{Key, Pool};
use super::refusal::TOO_MANY;
use super::reset_key::reset_key;
use super::socket::granted_buffer_bytes;
use super::stream::{FrameReader, ReadFrameError, WriteFrameError, write_request};
use super::tuning::Tuning;
use super::{QuicError, STREAM_NOT_ACCEPTED};
use crate::identity::{Identity, client_config};
use crate::transport::answering::{outcome, payload_bytes, received};
use crate::transport::frame::RequestFrame;
use crate::transport::transfer_timeout::TransferTimeout;
use crate::transport::{AdmittedServer, Answer, Call, Transport, TransportError};
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::{Role, Service};
use cairn_runtime::telemetry::metric_names as names;

/// The delay before a call is repeated that the server had no room for.
const ROOM_DELAY: Duration = Duration::from_millis(200);

/// Sends requests over QUIC. Must be used inside a tokio runtime. Dropping it closes its connections.
pub struct QuicTransport {
    pool: Arc<Pool>,
    bulk_lanes: BulkLanes,
    unused_timeout: Duration,
    /// Whether a call waits while the server has too many connections. Commands need this. All other programs try
    /// another server or repeat the call themselves.
    waits_for_room: bool,
    turn: AtomicUsize,
    observed: Arc<Observed>,
}

impl QuicTransport {
    /// Creates a transport that authenticates with this identity.
    pub fn new(identity: &Identity) -> Result<Self, QuicError> {
        Self::with_tuning(identity, Tuning::default())
    }

    /// Like `new`, but with the given network parameters.
    pub fn with_tuning(identity: &Identity, tuning: Tuning) -> Result<Self, QuicError> {
        Self::build(
            (identity.peer().cluster, identity.peer().role),
            client_config(identity)?,
            tuning,
            Admission::of(identity),
        )
    }

    /// Creates a transport with the caller's own TLS configuration. The tests of guarantee P8 use this to connect as a
    /// peer from outside the cluster.
    pub fn with_tls(cluster: ClusterId, tls: rustls::ClientConfig, tuning: Tuning) -> Result<Self, QuicError> {
        Self::build((cluster, Role::Guest), tls, tuning, Admission::default())
    }

    fn build(
        (cluster, role): (ClusterId, Role),
        tls: rustls::ClientConfig,
        tuning: Tuning,
        admission: Admission,
    ) -> Result<Self, QuicError> {
        let address = (Ipv4Addr::LOCALHOST, 0).into();
        let granted = granted_buffer_bytes(&tuning).map_err(|source| QuicError::Socket { address, source })?;
        let tuning = tuning.settled(granted);
        let crypto = QuicClientConfig::try_from(tls).map_err(|e| QuicError::Tls { reason: e.to_string() })?;
        let observed = Arc::new(Observed::default());
        let maker = LinkMaker {
            reset_key: reset_key(rand::random()),
            crypto: Arc::new(crypto),
            role,
            tuning: tuning.clone(),
            admission,
            observed: observed.clone(),
        };
        Ok(Self {
            pool: Pool::new(cluster, maker),
            bulk_lanes: BulkLanes::new(tuning.machine.defaults(0).bulk_connections),
            unused_timeout: tuning.unused_timeout,
            waits_for_room: matches!(role, Role::Admin | Role::Guest),
            turn: AtomicUsize::new(0),
            observed,
        })
    }

    /// Closes all connections. Calls in progress fail, and later calls connect again.
    pub fn close(&self) {
        self.pool.close();
    }

    /// Repeats a call that the server has refused together with its connection. The last refusal is returned before
    /// the timeout, so that the caller learns the cause.
    async fn attempt_with_room(&self, key: Key, call: &Call, sent: &AtomicBool) -> Result<Answer, TransportError> {
        let begun = Instant::now();
        loop {
            let result = self.attempt(key, call, sent).await;
            let is_refused = matches!(&result, Err(TransportError::Unreachable { reason, .. }) if reason == TOO_MANY);
            if !(is_refused && self.waits_for_room) || begun.elapsed() + 2 * ROOM_DELAY >= call.timeout {
                return result;
            }
            sent.store(false, Ordering::Relaxed);
            tokio::time::sleep(ROOM_DELAY).await;
        }
    }

    async fn attempt(&self, key: Key, call: &Call, sent: &AtomicBool) -> Result<Answer, TransportError> {
        let mut second = false;
        loop {
            let link = self.pool.link(key).await?;
            // Every process always has a long poll for the access list in progress, which must not cause pings.
            let is_long_poll = call.service == Service::Joining && call.timeout > self.unused_timeout;
            let in_use = link.begin_request(!is_long_poll);
            match in_use.connection().open_bi().await {
                Ok((send, recv)) => {
                    sent.store(true, Ordering::Relaxed);
                    let result = exchange(&link, key.address, call, send, recv).await;
                    let may_repeat = call.service == Service::Chunk && in_use.was_quiet && !second;
                    if !(result.is_err() && may_repeat && link.has_lost_its_server()) {
                        return result;
                    }
                    second = true;
                }
                Err(error) => {
                    let error = unsent(key.address, &error);
                    if second || !matches!(error, TransportError::Unreachable { .. }) {
                        return Err(error);
                    }
                    second = true;
                }
            }
        }
    }
}

impl Drop for QuicTransport {
    fn drop(&mut self) {
        self.close();
    }
}

#[async_trait]
impl Transport for QuicTransport {
    async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
        let started = Instant::now();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        // Metadata servers provide the `Admin` service.
        let role = call.service.server_role().unwrap_or(Role::Metadata);
        let is_in_use = |lane| self.pool.is_in_use(Key { address, role, lane });
        let bytes = payload_bytes(&call.payload);
        let lane = Lane::of(call.service, bytes, (self.bulk_lanes.allowed(address), turn), is_in_use);
        let key = Key { address, role, lane };
        let sent = AtomicBool::new(false);
        let time_limit = TransferTimeout::new(self, Some(address), call.timeout);
        let result = match time_limit.wait(self.attempt_with_room(key, &call, &sent)).await {
            Some(result) => result,
            None => {
                let within = format!("within {} ms", call.timeout.as_millis());
                Err(if sent.load(Ordering::Relaxed) {
                    TransportError::NoAnswer { address, reason: format!("none arrived {within}") }
                } else {
                    TransportError::Unreachable { address, reason: format!("no connection {within}") }
                })
            }
        };
        if let Ok(answer) = &result {
            self.bulk_lanes.moved(address, bytes + payload_bytes(&answer.payload));
        }
        let took = started.elapsed();
        if matches!(result, Ok(_) | Err(TransportError::Refused { .. })) {
            self.observed.note_response(address, took);
        }
        names::record_call(call.service, outcome(&result), took);
        result
    }

    fn round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.observed.round_trip(server)
    }

    fn shortest_round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.observed.shortest_round_trip(server)
    }

    fn moving(&self, server: Option<SocketAddr>) -> Duration {
        self.observed.moving.read(server)
    }

    fn admitted(&self, server: SocketAddr) -> Option<AdmittedServer> {
        self.observed.admitted.lock().get(&server).cloned()
    }
}

/// Sends the request and reads the response. Once this function is called, the server may have executed the request.
async fn exchange(
    link: &Link,
    address: SocketAddr,
    call: &Call,
    mut send: SendStream,
    recv: RecvStream,
) -> Result<Answer, TransportError> {
    let invalid = |reason: String| TransportError::Invalid { address, reason };
    let frame = RequestFrame {
        service: call.service,
        header_bytes: call.header.len(),
        payload_bytes: payload_bytes(&call.payload),
        timeout: call.timeout,
        request: call.request,
    };
    match write_request(&mut send, &frame, &call.header, &call.payload).await {
        Ok(()) => {}
        // The server has stopped reading the request. Its response gives the reason.
        Err(WriteFrameError::Stream(WriteError::Stopped(_))) => {}
        Err(WriteFrameError::Stream(WriteError::ConnectionLost(error))) => return Err(link.sent(&error)),
        Err(error) => return Err(invalid(format!("the request cannot be sent: {error}"))),
    }
    // The caller enforces the timeout.
    let mut reader = FrameReader::new(recv, Duration::MAX);
    let answer = async {
        let frame = reader.answer().await?;
        let (header, payload) = reader.body(frame.header_bytes, frame.payload_bytes).await?;
        Ok((frame.status, header, payload))
    };
    let (status, header, payload) = answer.await.map_err(|error| match error {
        ReadFrameError::Stream(ReadError::ConnectionLost(error)) => link.sent(&error),
        ReadFrameError::Stream(ReadError::Reset(code)) if code == STREAM_NOT_ACCEPTED => TransportError::Unreachable {
            address,
            reason: "it is shutting down and did not process the request".to_owned(),
        },
        ReadFrameError::Stream(ReadError::Reset(_)) => TransportError::NoAnswer {
            address,
            reason: "it abandoned the request (too late, or not a valid frame)".to_owned(),
        },
        ReadFrameError::Stream(error) => invalid(error.to_string()),
        ReadFrameError::Frame(error) => invalid(error.to_string()),
    })?;
    received(address, status, header, payload)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use futures::future::try_join_all;
    use parking_lot::Mutex;
    use quinn::crypto::rustls::QuicServerConfig;
    use quinn::{Endpoint, ServerConfig};
    use tokio::sync::Barrier;

    use super::*;
    use crate::identity::{ClusterAuthority, server_config};
    use crate::transport::quic::{CLOSE_TOO_MANY, NO_ROOM, QuicServer};
    use crate::transport::{Incoming, PeerIdentity, RequestHandler};
    use cairn_proto::ids::RequestId;
    use cairn_proto::protocol::ServiceError;
    use cairn_runtime::machine::Machine;

    const CALLS: u8 = 17;
    /// This timeout only turns a hang into a test failure.
    const LIMIT: Duration = Duration::from_secs(60);

    /// Responds once all calls have arrived. Each connection comes from a port of its own.
    struct Echo {
        all_calls: Barrier,
        senders: Mutex<BTreeSet<SocketAddr>>,
    }

    #[async_trait]
    impl RequestHandler for Echo {
        async fn handle(&self, _: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
            self.senders.lock().extend(incoming.from);
            self.all_calls.wait().await;
            Ok(Answer { header: incoming.header, payload: vec![incoming.payload] })
        }
    }

    #[tokio::test]
    async fn only_a_command_waits_for_a_server_that_has_too_many_connections() {
        let folder = tempfile::tempdir().unwrap();
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let identity = |role, name| Identity::load(&authority.issue_into(folder.path(), role, name).unwrap()).unwrap();
        let tls = QuicServerConfig::try_from(server_config(&identity(Role::Metadata, "meta1"), false).unwrap());
        let config = ServerConfig::with_crypto(Arc::new(tls.unwrap()));
        let server = Endpoint::server(config, (Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = server.local_addr().unwrap();
        // Each call meets three refusals, and then a reason that does not promise that the request was left unread.
        let refusals = Arc::new(AtomicUsize::new(0));
        let counted = refusals.clone();
        cairn_runtime::task::spawn(async move {
            while let Some(incoming) = server.accept().await {
                let connection = incoming.await.unwrap();
                let _streams = connection.accept_bi().await.unwrap();
                let reason = if counted.fetch_add(1, Ordering::SeqCst) < 3 { NO_ROOM } else { b"replaced" };
                connection.close(CLOSE_TOO_MANY, reason);
            }
        });
        for (role, name, attempts, words) in [(Role::Admin, "a", 4, "replaced"), (Role::Mount, "m", 1, TOO_MANY)] {
            refusals.store(0, Ordering::SeqCst);
            let tuning = Tuning { connect_timeout: LIMIT, idle_timeout: LIMIT, ..Tuning::default() };
            let transport = QuicTransport::with_tuning(&identity(role, name), tuning).unwrap();
            let (service, request) = (Service::Admin, RequestId::random());
            let call = Call { service, request, timeout: LIMIT, header: Bytes::new(), payload: Vec::new() };
            let error = transport.call(address, call).await.unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
            assert_eq!(refusals.load(Ordering::SeqCst), attempts, "{name}");
        }
    }

    #[tokio::test]
    async fn heavy_traffic_uses_sixteen_connections_even_to_a_small_server() {
        let folder = tempfile::tempdir().unwrap();
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let identity = |role, name| Identity::load(&authority.issue_into(folder.path(), role, name).unwrap()).unwrap();
        let (chunk, mount) = (identity(Role::Chunk, "chunk1"), identity(Role::Mount, "mount1"));
        let tuning = |machine| Tuning { connect_timeout: LIMIT, idle_timeout: LIMIT, machine, ..Tuning::default() };
        let large = Machine { cores: 64, memory_bytes: 256 << 30 };
        // Each payload exceeds the window that a small server gives to a seventh connection.
        let payloads = Vec::from_iter((0..CALLS).map(|number| Bytes::from(vec![number; 1100 << 10])));
        for (machine, earlier_bytes, connections) in
            [(large, 0, 4), (large, 1 << 40, 16), (Machine::SMALL, 1 << 40, 16)]
        {
            let echo = Arc::new(Echo { all_calls: Barrier::new(CALLS.into()), senders: Mutex::default() });
            let server =
                QuicServer::serve_with((Ipv4Addr::LOCALHOST, 0).into(), &chunk, echo.clone(), tuning(machine)).unwrap();
            let (transport, address) =
                (QuicTransport::with_tuning(&mount, tuning(large)).unwrap(), server.local_address());
            transport.bulk_lanes.moved(address, earlier_bytes);
            let calls = payloads.iter().map(|sent| {
                let (service, request) = (Service::Chunk, RequestId::random());
                let (header, payload) = (sent.slice(..1), vec![sent.clone()]);
                transport.call(address, Call { service, request, timeout: LIMIT, header, payload })
            });
            for (answer, sent) in try_join_all(calls).await.unwrap().into_iter().zip(&payloads) {
                assert!(answer.payload.first() == Some(sent), "call {} to {machine:?}", sent[0]);
            }
            assert_eq!(echo.senders.lock().len(), connections, "to {machine:?}");
        }
    }
}
