//! A network, a clock and storage in memory, so that metadata servers can run in the paused time of a test.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_meta::raft::memory_log::{LogDisk, MemoryLog};
use cairn_meta::raft::state_store::StateStore;
use cairn_meta::raft::{GroupOptions, MetadataGroup};
use cairn_meta::storage::{MemoryEngine, StorageEngine, StorageError};
use cairn_net::transport::{Answer, Call, Incoming, PeerIdentity, RequestHandler, Transport, TransportError};
use cairn_proto::clock::{Clock, SystemClock, Timestamp};
use cairn_proto::protocol::WireVersion;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The servers that can be reached, and the clock that they share.
pub(super) struct World {
    servers: Mutex<HashMap<SocketAddr, Arc<dyn RequestHandler>>>,
    begun: Instant,
    wall: Timestamp,
    monotonic: Duration,
}

impl World {
    pub(super) fn new() -> Arc<Self> {
        let (wall, monotonic) = (SystemClock.wall(), SystemClock.monotonic());
        Arc::new(Self { servers: Mutex::default(), begun: Instant::now(), wall, monotonic })
    }

    /// Returns a transport for a client, or for the server at the address `own`.
    pub(super) fn transport(self: &Arc<Self>, peer: PeerIdentity, own: Option<SocketAddr>) -> Arc<dyn Transport> {
        Arc::new(Link { world: self.clone(), peer: Arc::new(peer), own, version: WireVersion::ALL[0] })
    }

    /// Returns a transport for a client of release 0.3.0.
    pub(super) fn older_transport(self: &Arc<Self>, peer: PeerIdentity) -> Arc<dyn Transport> {
        Arc::new(Link { world: self.clone(), peer: Arc::new(peer), own: None, version: WireVersion::V3 })
    }

    pub(super) fn serve(&self, address: SocketAddr, handler: Arc<dyn RequestHandler>) {
        self.servers.lock().insert(address, handler);
    }

    /// After this, the server neither receives nor sends requests. Returns its handler.
    pub(super) fn disconnect(&self, address: SocketAddr) -> Option<Arc<dyn RequestHandler>> {
        self.servers.lock().remove(&address)
    }
}

impl Clock for World {
    fn wall(&self) -> Timestamp {
        self.wall.plus(self.begun.elapsed())
    }

    fn monotonic(&self) -> Duration {
        self.monotonic + self.begun.elapsed()
    }
}

struct Link {
    world: Arc<World>,
    peer: Arc<PeerIdentity>,
    own: Option<SocketAddr>,
    version: WireVersion,
}

#[async_trait]
impl Transport for Link {
    async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
        let server = {
            let servers = self.world.servers.lock();
            servers.get(&address).filter(|_| self.own.is_none_or(|own| servers.contains_key(&own))).cloned()
        };
        let server = server.ok_or_else(|| TransportError::Unreachable { address, reason: "not connected".into() })?;
        let Call { service, request, timeout, header, payload, .. } = call;
        let incoming = Incoming {
            service,
            request,
            timeout,
            from: self.own,
            certificate: None,
            version: self.version,
            header,
            payload: payload.concat().into(),
        };
        let peer = self.peer.clone();
        // A server finishes a request even if the caller stops waiting.
        let handling = tokio::spawn(async move { server.handle(peer, incoming).await });
        match tokio::time::timeout(timeout, handling).await {
            Ok(answer) => answer.unwrap().map_err(|error| TransportError::Refused { address, error }),
            Err(_) => Err(TransportError::NoAnswer { address, reason: "timed out".into() }),
        }
    }
}

/// Starts a member with an empty log and an empty state on the current runtime.
pub(super) async fn start_group(options: GroupOptions) -> Arc<MetadataGroup> {
    let state = Arc::new(MemoryEngine::new());
    let open = move |_: &Path| -> Result<Arc<dyn StorageEngine>, StorageError> { Ok(state.clone()) };
    let store = Arc::new(StateStore::open(&options.data, Arc::new(open)).unwrap());
    let (disk, durable) = (LogDisk::new(Arc::new(|| Duration::ZERO)), store.clone());
    let log = MemoryLog::open(disk, Arc::new(move || durable.engine().durable_index()));
    MetadataGroup::start_on(options, store, log).await.unwrap()
}
