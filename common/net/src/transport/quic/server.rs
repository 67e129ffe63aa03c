//! The server side of the QUIC transport. Every peer must present a certificate of the cluster, unless the handler
//! admits guests. Every request is checked against the peer's role before it reaches the handler (guarantee P8). Once
//! started, a handler runs to completion. If the caller disconnects or times out, only the response is dropped.

use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connection, Endpoint, RecvStream, SendStream, ServerConfig};
use tokio::sync::watch;
use tracing::Instrument;

use super::admission::{Admission, shown_by};
use super::batching::BatchingRuntime;
use super::budget::{Budgets, Member, Taken};
use super::chosen_protocol;
use super::refusal::{Refusal, explain};
use super::reset_key::reset_key;
use super::socket::{TunedSocket, granted_buffer_bytes};
use super::stream::{FrameReader, ReadFrameError, write_answer};
use super::tuning::{BUSY_STREAMS, MAX_STREAMS, Side, Tuning};
use super::{CLOSE_DONE, CLOSE_NOBODY, CLOSE_TOO_MANY, NO_ROOM, QuicError, STREAM_ABORTED, STREAM_NOT_ACCEPTED};
use crate::identity::{Identity, ShownCertificate, server_config};
use crate::transport::answering::{handle, outgoing};
use crate::transport::frame::RequestFrame;
use crate::transport::{Answer, Incoming, PeerIdentity, RequestHandler, incompatibility};
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::{PROTOCOL, Role, ServiceError};
use cairn_runtime::telemetry::metric_names as names;

/// The server abandons a partly received request if no further data arrives for this long.
const REQUEST_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for receiving a complete request, and for sending its response. It is long enough for low-bandwidth
/// links.
const STREAM_TIMEOUT: Duration = Duration::from_secs(300);
/// The time allowed at shutdown for the last responses to be transmitted.
const LEAVE_TIME: Duration = Duration::from_millis(50);
/// The time allowed at shutdown for the endpoint to notify its peers that their connections are closed.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves requests on a UDP address.
pub struct QuicServer;

/// A running server. Dropping it stops the server immediately, and [`Self::shutdown`] stops it gracefully.
pub struct QuicServerHandle {
    endpoint: Endpoint,
    local_address: SocketAddr,
    draining: watch::Sender<bool>,
    shared: Arc<Shared>,
}

struct Shared {
    cluster: ClusterId,
    handler: Arc<dyn RequestHandler>,
    loopback: Arc<ServerConfig>,
    network: Arc<ServerConfig>,
    connect_timeout: Duration,
    admission: Admission,
    budgets: Arc<Budgets>,
    /// The number of requests that are being received, handled or responded to.
    active: watch::Sender<usize>,
}

impl QuicServer {
    /// Binds the address and starts serving requests. Must be called inside a tokio runtime.
    pub fn serve(
        address: SocketAddr,
        identity: &Identity,
        handler: Arc<dyn RequestHandler>,
    ) -> Result<QuicServerHandle, QuicError> {
        Self::serve_with(address, identity, handler, Tuning::default())
    }

    /// Like `serve`, but with the given network parameters.
    pub fn serve_with(
        address: SocketAddr,
        identity: &Identity,
        handler: Arc<dyn RequestHandler>,
        tuning: Tuning,
    ) -> Result<QuicServerHandle, QuicError> {
        let opened = |source| QuicError::Socket { address, source };
        let granted = granted_buffer_bytes(&tuning).map_err(opened)?;
        let tuning = tuning.settled(granted);
        let crypto = QuicServerConfig::try_from(server_config(identity, handler.admits_guests())?)
            .map_err(|e| QuicError::Tls { reason: e.to_string() })?;
        let crypto = Arc::new(crypto);
        let config = |peer: std::net::IpAddr| {
            let mut config = ServerConfig::with_crypto(crypto.clone());
            config.transport_config(Arc::new(tuning.transport(peer, Side::Server)));
            Arc::new(config)
        };
        let shared = Arc::new(Shared {
            cluster: identity.peer().cluster,
            handler,
            loopback: config(std::net::Ipv4Addr::LOCALHOST.into()),
            network: config(std::net::Ipv4Addr::UNSPECIFIED.into()),
            // A client finishes its handshake first. If the server gave up after that, the client could not tell whether
            // its request has been carried out.
            connect_timeout: 5 * tuning.connect_timeout,
            admission: Admission::of(identity),
            budgets: Budgets::new(tuning.machine),
            active: watch::Sender::new(0),
        });
        let socket = TunedSocket::bind(address, &tuning).map_err(opened)?;
        let secret = identity.derived_secret("cairn 2026-11-21 QUIC stateless reset key");
        let endpoint = Endpoint::new_with_abstract_socket(
            tuning.endpoint(reset_key(secret)),
            Some((*shared.network).clone()),
            socket,
            Arc::new(BatchingRuntime),
        )
        .map_err(opened)?;
        let local_address = endpoint.local_addr().map_err(opened)?;
        let (draining, drain) = watch::channel(false);
        cairn_runtime::task::spawn(accept(endpoint.clone(), shared.clone(), drain));
        tracing::info!(address = %local_address, "serving");
        Ok(QuicServerHandle { endpoint, local_address, draining, shared })
    }
}

impl QuicServerHandle {
    /// Returns the bound address, including the port that was actually assigned.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Stops accepting requests, waits up to `grace` for the requests in progress, and closes the connections. A
    /// request that arrives in the meantime is rejected with an error code, which tells the caller that the request was
    /// not processed.
    pub async fn shutdown(&self, grace: Duration) {
        self.draining.send_replace(true);
        let mut active = self.shared.active.subscribe();
        let drained = active.wait_for(|n| *n == 0);
        if tokio::time::timeout(grace, drained).await.is_err() {
            tracing::warn!(
                requests = *self.shared.active.borrow(),
                "shutting down although requests are still in \
                 progress"
            );
        }
        tokio::time::sleep(LEAVE_TIME).await;
        self.endpoint.close(CLOSE_DONE, b"the server is shutting down");
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
    }
}

impl Drop for QuicServerHandle {
    fn drop(&mut self) {
        self.endpoint.close(CLOSE_DONE, b"the server is shutting down");
    }
}

async fn accept(endpoint: Endpoint, shared: Arc<Shared>, drain: watch::Receiver<bool>) {
    while let Some(incoming) = endpoint.accept().await {
        if *drain.borrow() {
            incoming.refuse();
            continue;
        }
        cairn_runtime::task::spawn(serve_connection(incoming, shared.clone(), drain.clone()));
    }
}

async fn serve_connection(incoming: quinn::Incoming, shared: Arc<Shared>, mut drain: watch::Receiver<bool>) {
    let from = incoming.remote_address();
    let config = if from.ip().is_loopback() { &shared.loopback } else { &shared.network };
    let connecting = match incoming.accept_with(config.clone()) {
        Ok(connecting) => connecting,
        Err(error) => return tracing::debug!(%from, %error, "connection refused"),
    };
    let connection = match tokio::time::timeout(shared.connect_timeout, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => {
            metrics::counter!(names::TRANSPORT_REFUSED).increment(1);
            match explain(&error) {
                Refusal::Identity(reason) => tracing::warn!(%from, "connection refused: {reason}"),
                Refusal::Protocol(reason) | Refusal::Broken(reason) => {
                    tracing::debug!(%from, "handshake failed: {reason}")
                }
            }
            return;
        }
        Err(_) => return tracing::debug!(%from, "handshake timed out"),
    };
    let (peer, certificate) = match identify(&connection, &shared) {
        Ok((peer, certificate)) => (Arc::new(peer), certificate.map(Arc::new)),
        Err(reason) => {
            metrics::counter!(names::TRANSPORT_REFUSED).increment(1);
            tracing::warn!(%from, "connection refused: {reason}");
            return connection.close(CLOSE_NOBODY, reason.as_bytes());
        }
    };
    let protocol = chosen_protocol(&connection);
    if protocol != Some(PROTOCOL) {
        metrics::counter!(names::TRANSPORT_REFUSED).increment(1);
        let reason = incompatibility::of_caller(protocol);
        if let Some(protocol) = protocol {
            shared.admission.note_incompatible(&connection, protocol, &reason);
        }
        return connection.close(CLOSE_NOBODY, reason.as_bytes());
    }
    let Some(member) = shared.budgets.join(&peer, &connection).map(Arc::new) else {
        metrics::counter!(names::TRANSPORT_REFUSED).increment(1);
        tracing::debug!(%from, peer = %peer.name, "connection refused: too many connections");
        return connection.close(CLOSE_TOO_MANY, NO_ROOM);
    };
    if let Some(certificate) = &certificate
        && let Err(why) = shared.admission.admit(&connection, certificate).await
    {
        metrics::counter!(names::TRANSPORT_REFUSED).increment(1);
        return tracing::warn!(%from, peer = %peer.name, key = %certificate.key.key, "certificate refused: {why}");
    }
    let mut revoked = std::pin::pin!(shared.admission.close_when_revoked(&connection, certificate.as_deref()));
    tracing::debug!(%from, peer = %peer.name, role = peer.role.as_str(), "connection accepted");
    let gauge = metrics::gauge!(names::TRANSPORT_CONNECTIONS, "side" => "server", "lane" => peer.role.as_str());
    gauge.increment(1.0);
    let ended = loop {
        let accepted = tokio::select! {
            biased;
            () = &mut revoked => {
                metrics::counter!(names::TRANSPORT_REFUSED).increment(1);
                tracing::warn!(%from, peer = %peer.name, "connection closed: the certificate was revoked");
                break connection.closed().await;
            }
            accepted = connection.accept_bi() => accepted,
        };
        let (mut send, mut recv) = match accepted {
            Ok(streams) => streams,
            Err(error) => break error,
        };
        if *drain.borrow_and_update() {
            let _ = recv.stop(STREAM_NOT_ACCEPTED);
            let _ = send.reset(STREAM_NOT_ACCEPTED);
            continue;
        }
        member.note_request();
        // Each request in progress has a reference.
        if Arc::strong_count(&member) == BUSY_STREAMS {
            connection.set_max_concurrent_bi_streams(MAX_STREAMS.into());
        }
        let (from, certificate) = (connection.remote_address(), certificate.clone());
        let caller = Caller { peer: peer.clone(), certificate, from, member: member.clone() };
        cairn_runtime::task::spawn(serve_stream(shared.clone(), caller, send, recv, drain.clone()));
    };
    gauge.decrement(1.0);
    let path = connection.stats().path;
    tracing::debug!(
        %from, peer = %peer.name, rtt_us = path.rtt.as_micros(), mtu = path.current_mtu, sent = path.sent_packets,
        lost = path.lost_packets, congestion = path.congestion_events, window = path.cwnd, "connection ended"
    );
    match explain(&ended) {
        // The client rejected this server's certificate.
        Refusal::Identity(reason) => tracing::warn!(%from, peer = %peer.name, "connection ended: {reason}"),
        Refusal::Protocol(reason) | Refusal::Broken(reason) => {
            tracing::debug!(%from, peer = %peer.name, "connection ended: {reason}")
        }
    }
}

/// Returns the peer's identity from the certificate that TLS has verified. A peer without a certificate is a guest if
/// the handler admits guests.
fn identify(connection: &Connection, shared: &Shared) -> Result<(PeerIdentity, Option<ShownCertificate>), String> {
    let cluster = shared.cluster;
    let Some(certificate) = shown_by(connection).map_err(|error| error.to_string())? else {
        return match shared.handler.admits_guests() {
            true => Ok((PeerIdentity { cluster, role: Role::Guest, name: "a guest".to_owned() }, None)),
            false => Err("no certificate was presented".to_owned()),
        };
    };
    if certificate.cluster != cluster {
        return Err(format!("the certificate is for cluster {}, but this is cluster {cluster}", certificate.cluster));
    }
    let peer = PeerIdentity { cluster, role: certificate.key.role, name: certificate.key.name.clone() };
    Ok((peer, Some(certificate)))
}

/// The sender of a request.
struct Caller {
    peer: Arc<PeerIdentity>,
    certificate: Option<Arc<ShownCertificate>>,
    from: SocketAddr,
    member: Arc<Member>,
}

async fn serve_stream(
    shared: Arc<Shared>,
    caller: Caller,
    mut send: SendStream,
    recv: RecvStream,
    drain: watch::Receiver<bool>,
) {
    shared.active.send_modify(|count| *count += 1);
    let _active = DropGuard::new(&shared.active, |active| active.send_modify(|count| *count -= 1));
    let peer = &caller.peer;
    let mut reader = FrameReader::new(recv, REQUEST_IDLE_TIMEOUT);
    let read = tokio::time::timeout(STREAM_TIMEOUT, read_request(&mut reader, &caller)).await;
    // The memory reservation is held until the response has been sent.
    let _room = match &read {
        Ok(Ok((_, Ok((incoming, _))))) => Some(caller.member.answer(shared.handler.answer_bytes(incoming)).await),
        _ => None,
    };
    let started = Instant::now();
    let (frame, result) = match read {
        Ok(Ok((frame, Ok((incoming, _request_room))))) => {
            let span = tracing::debug_span!(
                "request",
                request = frame.request.0,
                service = ?frame.service,
                peer = %peer.name
            );
            (frame, handle(&*shared.handler, peer.clone(), incoming).instrument(span).await)
        }
        Ok(Ok((frame, Err(refused)))) => {
            tracing::warn!(peer = %peer.name, request = frame.request.0, "{refused}");
            let _ = reader.stream().stop(STREAM_ABORTED);
            (frame, Err(refused))
        }
        Ok(Err(ReadFrameError::Frame(error))) => {
            tracing::warn!(peer = %peer.name, %error, "invalid frame");
            let _ = reader.stream().stop(STREAM_ABORTED);
            let error = ServiceError::Invalid { reason: error.to_string() };
            return answer(&mut send, Err(error), STREAM_TIMEOUT).await;
        }
        // The stream is a ping, the caller cancelled the request, the request timed out, or the connection was lost.
        Ok(Err(ReadFrameError::Stream(_))) | Err(_) => {
            let _ = reader.stream().stop(STREAM_ABORTED);
            let _ = send.reset(STREAM_ABORTED);
            return;
        }
    };
    let took = started.elapsed();
    names::record_request(frame.service, result.is_ok(), took);
    if took > frame.timeout {
        tracing::debug!(peer = %peer.name, request = frame.request.0, "dropping a response that is too late");
        let _ = send.reset(STREAM_ABORTED);
        return;
    }
    answer(&mut send, result, STREAM_TIMEOUT).await;
    if *drain.borrow() {
        // The server is shutting down and will close the connection, which discards any data that the peer has not
        // acknowledged. Wait until the peer has received the whole response.
        let _ = tokio::time::timeout(STREAM_TIMEOUT, send.stopped()).await;
    }
}

/// Reads a request. If the peer's role may not use the service, returns the rejection without reading the body.
async fn read_request(
    reader: &mut FrameReader,
    caller: &Caller,
) -> Result<(RequestFrame, Result<(Incoming, Taken), ServiceError>), ReadFrameError> {
    let (frame, peer) = (reader.request().await?, &caller.peer);
    if !frame.service.admits(peer.role) {
        let reason = format!(
            "{} has the role {:?} in its certificate, which may not use the service {:?}",
            peer.name,
            peer.role.as_str(),
            frame.service
        );
        return Ok((frame, Err(ServiceError::Forbidden { reason })));
    }
    let room = caller.member.request(frame.header_bytes + frame.payload_bytes).await;
    let (header, payload) = reader.body(frame.header_bytes, frame.payload_bytes).await?;
    let RequestFrame { service, request, timeout, .. } = frame;
    let (from, certificate) = (Some(caller.from), caller.certificate.clone());
    let incoming = Incoming { service, request, timeout, from, certificate, header, payload };
    Ok((frame, Ok((incoming, room))))
}

async fn answer(send: &mut SendStream, result: Result<Answer, ServiceError>, timeout: Duration) {
    let Some((status, answer)) = outgoing(result) else { return };
    match tokio::time::timeout(timeout, write_answer(send, status, &answer.header, &answer.payload)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "the peer did not accept the response"),
        Err(_) => {
            let _ = send.reset(STREAM_ABORTED);
        }
    }
}
