//! The transport of tests. A closure, a set of request handlers or another transport answers its calls.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_proto::codec;
use cairn_proto::protocol::{PROTOCOL, Protocol, ServiceError};
use futures::FutureExt;
use futures::future::{BoxFuture, pending, ready};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::transfer_timeout::MovingTime;
use super::{AdmittedServer, Answer, Call, Incoming, PeerIdentity, RequestHandler, Transport, TransportError};

/// The result of a call.
pub type Outcome = Result<Answer, TransportError>;

type Responder = Box<dyn Fn(SocketAddr, Call) -> BoxFuture<'static, Outcome> + Send + Sync>;

/// The way in which a server fails.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Calls fail at once.
    Down,
    /// Calls never end, not even after their timeout.
    Hangs,
    /// The server speaks the previous protocol.
    OtherProtocol,
}

/// A call that a [`FakeTransport`] has recorded.
#[derive(Clone, Debug)]
pub struct Sent {
    /// The server's address.
    pub address: SocketAddr,
    /// The time at which the call began.
    pub at: Instant,
    /// The request.
    pub call: Call,
}

/// A transport whose behavior a test chooses.
pub struct FakeTransport {
    responder: Responder,
    /// The wrapped transport, which supplies the measurements and certificates that the test has not set.
    inner: Option<Arc<dyn Transport>>,
    /// The calls so far, or `None` if they are not recorded.
    sent: Option<Mutex<Vec<Sent>>>,
    faults: Mutex<BTreeMap<SocketAddr, Fault>>,
    /// The round-trip time to every server.
    pub round_trip: Mutex<Option<Duration>>,
    /// The certificate of every server.
    pub admitted: Mutex<Option<AdmittedServer>>,
    /// The transfer times.
    pub moving: MovingTime,
}

impl FakeTransport {
    fn with(inner: Option<Arc<dyn Transport>>, records: bool, responder: Responder) -> Arc<Self> {
        let (faults, round_trip, admitted, moving) = Default::default();
        Arc::new(Self { responder, inner, sent: records.then(Mutex::default), faults, round_trip, admitted, moving })
    }

    /// Returns a transport that records each call and passes it to `respond`.
    pub fn new<F>(respond: impl Fn(SocketAddr, Call) -> F + Send + Sync + 'static) -> Arc<Self>
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        Self::with(None, true, Box::new(move |address, call| respond(address, call).boxed()))
    }

    /// Works like [`Self::new`], but records nothing, so it suits long runs.
    pub fn unrecorded<F>(respond: impl Fn(SocketAddr, Call) -> F + Send + Sync + 'static) -> Arc<Self>
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        Self::with(None, false, Box::new(move |address, call| respond(address, call).boxed()))
    }

    /// Returns a transport that decodes each request, and encodes the response that `respond` returns.
    pub fn answering<Q: DeserializeOwned, R: Serialize>(
        respond: impl Fn(SocketAddr, Q) -> Result<R, ServiceError> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Self::new(move |address, call| ready(outcome(address, respond(address, message(&call)))))
    }

    /// Works like [`Self::answering`], but `respond` may wait.
    pub fn answering_later<Q: DeserializeOwned, R: Serialize, F>(
        respond: impl Fn(SocketAddr, Q) -> F + Send + Sync + 'static,
    ) -> Arc<Self>
    where
        F: Future<Output = Result<R, ServiceError>> + Send + 'static,
    {
        Self::new(move |address, call| respond(address, message(&call)).map(move |reply| outcome(address, reply)))
    }

    /// Returns a transport that passes each call to `intercept`, which may forward it to `inner`. It records no calls.
    pub fn wrapping<F>(
        inner: Arc<dyn Transport>,
        intercept: impl Fn(Arc<dyn Transport>, SocketAddr, Call) -> F + Send + Sync + 'static,
    ) -> Arc<Self>
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        Self::with(
            Some(inner.clone()),
            false,
            Box::new(move |address, call| intercept(inner.clone(), address, call).boxed()),
        )
    }

    /// Returns a transport that reaches no server.
    pub fn unreachable() -> Arc<Self> {
        Self::new(|address, _| ready(Err(unreachable(address))))
    }

    /// Returns a transport whose calls never end.
    pub fn hanging() -> Arc<Self> {
        Self::new(|_, _| pending())
    }

    /// Makes the later calls to a server fail. `None` ends the fault.
    pub fn set_fault(&self, server: SocketAddr, fault: impl Into<Option<Fault>>) {
        match fault.into() {
            Some(fault) => self.faults.lock().insert(server, fault),
            None => self.faults.lock().remove(&server),
        };
    }

    /// Returns the calls so far, including those that have failed.
    pub fn sent(&self) -> Vec<Sent> {
        self.sent.as_ref().expect("this transport records its calls").lock().clone()
    }

    /// Returns the decoded requests of the calls so far.
    pub fn requests<Q: DeserializeOwned>(&self) -> Vec<Q> {
        self.sent().iter().map(|sent| message(&sent.call)).collect()
    }
}

#[async_trait]
impl Transport for FakeTransport {
    async fn call(&self, address: SocketAddr, call: Call) -> Outcome {
        if let Some(sent) = &self.sent {
            sent.lock().push(Sent { address, at: Instant::now(), call: call.clone() });
        }
        let fault = self.faults.lock().get(&address).copied();
        match fault {
            Some(Fault::Down) => Err(unreachable(address)),
            Some(Fault::Hangs) => pending().await,
            Some(Fault::OtherProtocol) => Err(other_protocol(address)),
            None => (self.responder)(address, call).await,
        }
    }

    fn round_trip(&self, server: SocketAddr) -> Option<Duration> {
        self.round_trip.lock().or_else(|| self.inner.as_ref()?.round_trip(server))
    }

    fn moving(&self, server: Option<SocketAddr>) -> Duration {
        self.inner.as_ref().map_or_else(|| self.moving.read(server), |inner| inner.moving(server))
    }

    fn admitted(&self, server: SocketAddr) -> Option<AdmittedServer> {
        self.admitted.lock().clone().or_else(|| self.inner.as_ref()?.admitted(server))
    }
}

/// Decodes the request of a call, which must be a `Q`.
pub fn message<Q: DeserializeOwned>(call: &Call) -> Q {
    codec::decode(&call.header).expect("the request has the type that the test expects")
}

/// Returns what the caller receives when a server responds with `reply`.
pub fn outcome<R: Serialize>(address: SocketAddr, reply: Result<R, ServiceError>) -> Outcome {
    reply.and_then(|reply| Answer::message(&reply)).map_err(|error| TransportError::Refused { address, error })
}

/// Returns the error of a call that did not reach the server.
pub fn unreachable(address: SocketAddr) -> TransportError {
    TransportError::Unreachable { address, reason: "the test provides no such server".into() }
}

/// Returns the error of a call whose request or response was lost.
pub fn no_answer(address: SocketAddr) -> TransportError {
    TransportError::NoAnswer { address, reason: "the test has lost the message".into() }
}

/// Returns the error of a call to a server that speaks the previous protocol.
pub fn other_protocol(address: SocketAddr) -> TransportError {
    let reason = super::incompatibility::of_server(Some(Protocol(PROTOCOL.0 - 1)));
    TransportError::OtherProtocol { address, reason, is_earlier: true }
}

/// Returns a call as a server receives it.
pub fn incoming(call: Call, from: Option<SocketAddr>) -> Incoming {
    let Call { service, request, timeout, header, payload } = call;
    Incoming { service, request, timeout, from, certificate: None, header, payload: payload.concat().into() }
}

/// Request handlers in this process, by address.
#[derive(Default)]
pub struct Routes(Mutex<BTreeMap<SocketAddr, Arc<dyn RequestHandler>>>);

impl Routes {
    /// Connects a server.
    pub fn connect(&self, address: SocketAddr, handler: Arc<dyn RequestHandler>) {
        self.0.lock().insert(address, handler);
    }

    /// Disconnects a server, so that it can neither receive nor send requests. Returns its handler.
    pub fn disconnect(&self, address: SocketAddr) -> Option<Arc<dyn RequestHandler>> {
        self.0.lock().remove(&address)
    }

    /// Returns the transport of a peer. If the peer is a server, `own` is its address.
    pub fn link(self: &Arc<Self>, own: Option<SocketAddr>, peer: PeerIdentity) -> Arc<FakeTransport> {
        let (routes, peer) = (self.clone(), Arc::new(peer));
        FakeTransport::unrecorded(move |address, call| {
            let handlers = routes.0.lock();
            let handler = handlers.get(&address).filter(|_| own.is_none_or(|own| handlers.contains_key(&own)));
            deliver(handler.cloned(), peer.clone(), address, incoming(call, own))
        })
    }
}

async fn deliver(
    handler: Option<Arc<dyn RequestHandler>>,
    peer: Arc<PeerIdentity>,
    address: SocketAddr,
    incoming: Incoming,
) -> Outcome {
    let (handler, timeout) = (handler.ok_or_else(|| unreachable(address))?, incoming.timeout);
    // A server finishes a request even if the caller stops waiting.
    let handling = cairn_runtime::task::spawn(async move { handler.handle(peer, incoming).await });
    let answer = tokio::time::timeout(timeout, handling).await.map_err(|_| no_answer(address))?;
    answer.expect("the handler does not panic").map_err(|error| TransportError::Refused { address, error })
}
