//! The simulated network. Requests and responses have random latencies, so they overtake each other. They may be lost,
//! duplicated, blocked in one direction, or held by a stopped machine. Time passes in ticks, and a message arrives in
//! the next tick at the earliest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_net::transport::{Answer, Call, Incoming, PeerIdentity, RequestHandler, Transport, TransportError};
use cairn_proto::protocol::{Service, ServiceError};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::thin_links::ThinLinks;
use crate::trace::Trace;

/// Number of a machine.
pub(crate) type Node = usize;

/// A connection to a machine without a server fails after this, in nanoseconds.
const REFUSED_NANOS: u64 = 1_000_000;
/// The time after which a connection fails if it is cut or its peer is stopped. This is the idle timeout of the real
/// transport.
const IDLE_NANOS: u64 = 2_000_000_000;

/// The network's latency and error rates.
#[derive(Clone, Debug)]
pub(crate) struct Weather {
    /// The minimum and maximum normal latency, in nanoseconds.
    pub(crate) travel: (u64, u64),
    /// The fraction of messages that are much slower, and their maximum latency.
    pub(crate) slow: (f64, u64),
    /// The fraction of messages that are lost.
    pub(crate) loss: f64,
    /// The fraction of requests that arrive twice.
    pub(crate) doubled: f64,
}

/// Message statistics.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) messages: u64,
    pub(crate) lost: u64,
    pub(crate) doubled: u64,
    pub(crate) cut: u64,
    pub(crate) overtaken: u64,
}

/// The network of a simulation.
pub(crate) struct Network {
    state: Mutex<State>,
}

struct State {
    now: u64,
    sequence: u64,
    queue: BinaryHeap<Reverse<Flying>>,
    calls: BTreeMap<u64, Pending>,
    ends: Vec<End>,
    cuts: BTreeSet<(Node, Node)>,
    thin: ThinLinks,
    weather: Weather,
    dice: StdRng,
    counts: Counts,
    trace: Trace,
}

/// A call that has no response yet.
struct Pending {
    from: Node,
    to: Node,
    waiting: oneshot::Sender<Result<Answer, TransportError>>,
}

/// One machine's endpoint.
struct End {
    peer: Arc<PeerIdentity>,
    life: u64,
    handle: Option<Handle>,
    handler: Option<Arc<dyn RequestHandler>>,
    stopped: bool,
    held: Vec<Message>,
}

struct Flying {
    at: u64,
    sequence: u64,
    message: Message,
}

impl PartialEq for Flying {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.sequence) == (other.at, other.sequence)
    }
}

impl Eq for Flying {}

impl PartialOrd for Flying {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Flying {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

#[derive(Clone)]
struct Message {
    from: Node,
    to: Node,
    /// The life of the receiving process. With `None`, any process on the machine receives the message.
    life: Option<u64>,
    call: u64,
    body: Body,
}

#[derive(Clone)]
enum Body {
    Request(Incoming),
    Answer(Result<Answer, TransportError>),
}

impl Body {
    /// Returns the message's size on a link.
    fn bytes(&self) -> u64 {
        let bytes = match self {
            Self::Request(incoming) => incoming.header.len() + incoming.payload.len(),
            Self::Answer(Ok(answer)) => {
                answer.header.len() + answer.payload.iter().map(|part| part.len()).sum::<usize>()
            }
            Self::Answer(Err(_)) => 0,
        };
        bytes as u64
    }
}

/// The address of a machine's server.
pub(crate) fn address_of(node: Node) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node as u8 + 1], 7000))
}

fn node_of(address: SocketAddr) -> Option<Node> {
    match address {
        SocketAddr::V4(address) => (address.ip().octets()[3] as usize).checked_sub(1),
        SocketAddr::V6(_) => None,
    }
}

impl Network {
    pub(crate) fn new(peers: Vec<PeerIdentity>, weather: Weather, dice: StdRng, trace: Trace) -> Arc<Self> {
        let end =
            |peer| End { peer: Arc::new(peer), life: 0, handle: None, handler: None, stopped: false, held: Vec::new() };
        Arc::new(Self {
            state: Mutex::new(State {
                now: 0,
                sequence: 0,
                queue: BinaryHeap::new(),
                calls: BTreeMap::new(),
                ends: peers.into_iter().map(end).collect(),
                cuts: BTreeSet::new(),
                thin: ThinLinks::default(),
                weather,
                dice,
                counts: Counts::default(),
                trace,
            }),
        })
    }

    /// Registers a new process. Messages for an earlier process do not reach it.
    pub(crate) fn boot(self: &Arc<Self>, node: Node, handle: Handle) -> (Arc<dyn Transport>, u64) {
        let mut state = self.state.lock();
        let end = &mut state.ends[node];
        end.life += 1;
        end.handle = Some(handle);
        (Arc::new(Link { network: self.clone(), node, life: end.life }), end.life)
    }

    /// Routes requests to the handler of this life's process.
    pub(crate) fn serve(&self, node: Node, life: u64, handler: Arc<dyn RequestHandler>) {
        let mut state = self.state.lock();
        let end = &mut state.ends[node];
        if end.life == life {
            end.handler = Some(handler);
        }
    }

    /// Unregisters a process that has ended.
    pub(crate) fn kill(&self, node: Node) {
        let handler = {
            let mut state = self.state.lock();
            let end = &mut state.ends[node];
            end.life += 1;
            end.handle = None;
            end.stopped = false;
            end.held.clear();
            let handler = end.handler.take();
            state.abandon(node, 0);
            handler
        };
        drop(handler);
    }

    /// Stops or resumes a process. Messages that arrive while it is stopped are held.
    pub(crate) fn set_stopped(&self, node: Node, stopped: bool) {
        let mut state = self.state.lock();
        state.ends[node].stopped = stopped;
        if stopped {
            state.abandon(node, IDLE_NANOS);
        } else {
            for message in std::mem::take(&mut state.ends[node].held) {
                state.fly(0, message);
            }
        }
    }

    /// Cuts or restores one direction of a link.
    pub(crate) fn cut(&self, from: Node, to: Node, cut: bool) {
        let mut state = self.state.lock();
        if cut {
            state.cuts.insert((from, to));
        } else {
            state.cuts.remove(&(from, to));
        }
    }

    /// Limits a machine's bandwidth, or removes the limit.
    pub(crate) fn set_thin(&self, node: Node, bytes_per_second: Option<u64>) {
        self.state.lock().thin.set(node, bytes_per_second);
    }

    pub(crate) fn set_weather(&self, weather: Weather) {
        self.state.lock().weather = weather;
    }

    pub(crate) fn counts(&self) -> Counts {
        self.state.lock().counts.clone()
    }

    /// Adds a simulation event to the trace.
    pub(crate) fn note(&self, what: &str, numbers: &[u64], bytes: &[u8]) {
        let mut state = self.state.lock();
        let now = state.now;
        state.trace.event(what, &[&[now], numbers].concat(), bytes);
    }

    /// Returns the trace's hash and number of events so far.
    pub(crate) fn trace(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.trace.hash(), state.trace.events())
    }

    /// Passes a request directly to a machine's server, without latency or loss.
    pub(crate) fn ask_at(&self, node: Node, peer: PeerIdentity, incoming: Incoming) -> Asked {
        let (told, answer) = oneshot::channel();
        let state = self.state.lock();
        let end = &state.ends[node];
        if let (Some(handle), Some(handler)) = (end.handle.clone(), end.handler.clone()) {
            drop(state);
            // The caller may be gone.
            handle.spawn(async move { drop(told.send(handler.handle(Arc::new(peer), incoming).await)) });
        }
        answer
    }

    /// Delivers the messages that have arrived by now.
    pub(crate) fn deliver(self: &Arc<Self>, now: u64) {
        let mut newest = 0;
        loop {
            let message = {
                let mut state = self.state.lock();
                state.now = now;
                match state.queue.peek() {
                    Some(Reverse(flying)) if flying.at <= now => {}
                    _ => return,
                }
                let Some(Reverse(flying)) = state.queue.pop() else { return };
                if flying.sequence < newest {
                    state.counts.overtaken += 1;
                }
                newest = newest.max(flying.sequence);
                flying.message
            };
            self.arrive(message);
        }
    }

    fn arrive(self: &Arc<Self>, message: Message) {
        let mut state = self.state.lock();
        let end = &mut state.ends[message.to];
        if message.life.is_some_and(|life| life != end.life) {
            return;
        }
        if end.stopped {
            if let Body::Request(_) = message.body {
                let (from, to, call) = (message.from, message.to, message.call);
                end.held.push(message);
                state.fail(from, to, call, IDLE_NANOS);
            } else {
                end.held.push(message);
            }
            return;
        }
        let Message { from, to, call, body, .. } = message;
        match body {
            Body::Answer(answer) => {
                let waiting = state.calls.remove(&call);
                let (kind, bytes) = match &answer {
                    Ok(answer) => ("answer", answer.header.clone()),
                    Err(_) => ("failure", bytes::Bytes::new()),
                };
                let now = state.now;
                state.trace.event(kind, &[now, from as u64, to as u64], &bytes);
                drop(state);
                if let Some(Pending { waiting, .. }) = waiting {
                    let _ = waiting.send(answer);
                }
            }
            Body::Request(incoming) => {
                let now = state.now;
                let service = u64::from(incoming.service.as_byte());
                state.trace.event("request", &[now, from as u64, to as u64, service], &incoming.header);
                let peer = state.ends[from].peer.clone();
                let end = &state.ends[to];
                let (Some(handle), Some(handler)) = (end.handle.clone(), end.handler.clone()) else {
                    let error =
                        TransportError::Unreachable { address: address_of(to), reason: "nobody listens".into() };
                    let answer = Message { from: to, to: from, life: None, call, body: Body::Answer(Err(error)) };
                    state.fly(REFUSED_NANOS, answer);
                    return;
                };
                let life = end.life;
                drop(state);
                let network = self.clone();
                handle.spawn(async move {
                    let answer = handler.handle(peer, incoming).await;
                    network.answer(to, life, from, call, answer);
                });
            }
        }
    }

    fn answer(&self, from: Node, life: u64, to: Node, call: u64, answer: Result<Answer, ServiceError>) {
        let mut state = self.state.lock();
        if state.ends[from].life != life {
            return;
        }
        let address = address_of(from);
        let answer = answer
            .map(|answer| {
                let payload = answer.payload.concat();
                let payload = if payload.is_empty() { Vec::new() } else { vec![payload.into()] };
                Answer { header: answer.header, payload }
            })
            .map_err(|error| TransportError::Refused { address, error });
        let message = Message { from, to, life: None, call, body: Body::Answer(answer) };
        state.send(message);
    }

    fn request(&self, from: Node, life: u64, address: SocketAddr, call: Call) -> (u64, Waiting) {
        let (waiting, answer) = oneshot::channel();
        let mut state = self.state.lock();
        state.sequence += 1;
        let number = state.sequence;
        let Some(to) = node_of(address).filter(|to| *to < state.ends.len()) else {
            let error = TransportError::Unreachable { address, reason: "no such address".into() };
            let _ = waiting.send(Err(error));
            return (number, answer);
        };
        let from_role = state.ends[from].peer.role;
        if !call.service.admits(from_role) {
            let error = TransportError::Identity { address, reason: "this role may not use the service".into() };
            let _ = waiting.send(Err(error));
            return (number, answer);
        }
        if state.ends[from].life != life {
            // The calling process has ended, so nothing waits for the response.
            return (number, answer);
        }
        state.calls.insert(number, Pending { from, to, waiting });
        let payload = match call.payload.len() {
            0 => bytes::Bytes::new(),
            1 => call.payload.into_iter().next().unwrap_or_default(),
            _ => call.payload.concat().into(),
        };
        let Call { service, request, timeout, header, .. } = call;
        let incoming = Incoming { service, request, timeout, from: None, certificate: None, header, payload };
        let message = Message { from, to, life: None, call: number, body: Body::Request(incoming) };
        // The real transport duplicates nothing. A duplicate could open a second session that the client never sees.
        let may_double = matches!(service, Service::Metadata | Service::Raft | Service::Chunk);
        if may_double && {
            let doubled = state.weather.doubled;
            state.dice.random_bool(doubled)
        } {
            state.counts.doubled += 1;
            state.send(message.clone());
        }
        state.send(message);
        (number, answer)
    }
}

type Waiting = oneshot::Receiver<Result<Answer, TransportError>>;
/// The response to [`Network::ask_at`]. The channel closes if the server is gone.
pub(crate) type Asked = oneshot::Receiver<Result<Answer, ServiceError>>;

impl State {
    /// Sends a message, which may be delayed or lost.
    fn send(&mut self, message: Message) {
        self.counts.messages += 1;
        let (shortest, longest) = self.weather.travel;
        let mut travel = self.dice.random_range(shortest..=longest);
        let (slow, most) = self.weather.slow;
        if self.dice.random_bool(slow) {
            travel = self.dice.random_range(longest..=most.max(longest));
        }
        travel += self.thin.delay(self.now, message.from, message.to, message.body.bytes());
        let lost = self.dice.random_bool(self.weather.loss);
        let is_cut = self.cuts.contains(&(message.from, message.to));
        if !lost && !is_cut {
            return self.fly(travel, message);
        }
        if is_cut {
            self.counts.cut += 1;
        } else {
            self.counts.lost += 1;
        }
        // The connection broke. The caller notices either immediately or after the idle timeout.
        let found_out = if self.dice.random_bool(0.5) && !is_cut { travel } else { IDLE_NANOS };
        let (caller, other) = match message.body {
            Body::Request(_) => (message.from, message.to),
            Body::Answer(_) => (message.to, message.from),
        };
        self.fail(caller, other, message.call, found_out);
    }

    /// Fails a call from `caller` to `other` after a delay, unless the response arrives first.
    fn fail(&mut self, caller: Node, other: Node, call: u64, after: u64) {
        let error = TransportError::NoAnswer { address: address_of(other), reason: "the connection broke".into() };
        self.fly(after, Message { from: other, to: caller, life: None, call, body: Body::Answer(Err(error)) });
    }

    /// Fails all calls to a dead or stopped process, after at least this delay.
    fn abandon(&mut self, node: Node, at_least: u64) {
        let calls: Vec<(u64, Node)> =
            self.calls.iter().filter(|(_, call)| call.to == node).map(|(number, call)| (*number, call.from)).collect();
        for (call, from) in calls {
            let after = at_least.max(self.dice.random_range(REFUSED_NANOS..IDLE_NANOS));
            self.fail(from, node, call, after);
        }
    }

    fn fly(&mut self, travel: u64, message: Message) {
        self.sequence += 1;
        // A message never arrives in the tick in which it was sent.
        let flying = Flying { at: self.now + travel.max(1), sequence: self.sequence, message };
        self.queue.push(Reverse(flying));
    }
}

/// The transport of one life of a process.
struct Link {
    network: Arc<Network>,
    node: Node,
    life: u64,
}

/// Removes a pending call when its caller stops waiting.
struct Forget<'a>(&'a Network, u64);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        let waiting = self.0.state.lock().calls.remove(&self.1);
        drop(waiting);
    }
}

#[async_trait]
impl Transport for Link {
    async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
        let timeout = call.timeout;
        let (number, answer) = self.network.request(self.node, self.life, address, call);
        let _forget = Forget(&self.network, number);
        let no_answer = |reason: String| Err(TransportError::NoAnswer { address, reason });
        match TransferTimeout::new(self, Some(address), timeout).wait(answer).await {
            Some(Ok(answer)) => answer,
            Some(Err(_)) => no_answer("the connection is gone".into()),
            None => no_answer(format!("none within {timeout:?}")),
        }
    }

    fn moving(&self, server: Option<SocketAddr>) -> Duration {
        let state = self.network.state.lock();
        state.thin.moving(state.now, [Some(self.node), server.and_then(node_of)].into_iter().flatten())
    }
}
