//! Metadata servers for tests and the simulator: the real Raft group and service, over a log and a state in memory, on
//! the caller's runtime.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use cairn_net::transport::{Answer, Incoming};
use cairn_proto::clock::{Clock, SystemClock, Timestamp};
use cairn_proto::codec;
use cairn_proto::ids::{Incarnation, MetadataNodeId, RequestId};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, MetadataMember};
use cairn_proto::protocol::{Service, ServiceError};
use cairn_runtime::boxed;
use serde::Serialize;
use tokio::time::Instant;

use super::router::MetadataService;
use super::status;
use crate::leader::options::ServiceOptions;
use crate::raft::memory_log::{LogDisk, MemoryLog};
use crate::raft::state_store::StateStore;
use crate::raft::{GroupError, GroupOptions, MetadataGroup};
use crate::storage::{MemoryEngine, OpenEngine, StorageEngine, StorageError};

/// Returns the member with this number. Numbers start at 1.
pub fn member(number: u64, address: SocketAddr) -> MetadataMember {
    let incarnation = Incarnation(u128::from(number) + 1000);
    MetadataMember { node: MetadataNodeId(number), incarnation, name: format!("meta{number}"), address }
}

/// Returns a message as a server receives it.
pub fn incoming(service: Service, timeout: Duration, message: &impl Serialize) -> Incoming {
    let header = codec::encode(message).expect("a test's message can be encoded").into();
    let (request, payload) = (RequestId::random(), Default::default());
    Incoming { service, request, timeout, from: None, certificate: None, header, payload }
}

/// Answers `AdminRequest::Local` for a group that has no service, because its members need each other's time. Returns
/// `None` for other requests.
pub fn tell_time(
    group: &MetadataGroup,
    clock: &dyn Clock,
    incoming: &Incoming,
) -> Option<Result<Answer, ServiceError>> {
    let is_asked = incoming.service == Service::Admin && matches!(incoming.message(), Ok(AdminRequest::Local));
    is_asked.then(|| Answer::message(&AdminReply::Local(status::of_member(group, clock))))
}

/// The storage of a server, which outlives its runs.
#[derive(Clone)]
pub struct Disks {
    /// The Raft log.
    pub log: Arc<LogDisk>,
    /// Opens the state in a directory.
    pub state: OpenEngine,
}

/// One run of a server.
pub struct Server {
    /// Its member of the Raft group.
    pub group: Arc<MetadataGroup>,
    /// Its request handler.
    pub service: Arc<MetadataService>,
}

impl Disks {
    /// Returns an empty log whose syncs take no time, and this state. The server cannot install a Raft snapshot.
    pub fn with_state(engine: Arc<MemoryEngine>) -> Self {
        let open = move |_: &Path| -> Result<Arc<dyn StorageEngine>, StorageError> { Ok(engine.clone()) };
        Self { log: LogDisk::new(Arc::new(|| Duration::ZERO)), state: Arc::new(open) }
    }

    /// Starts a server. The service uses the group's transport and clock.
    #[boxed]
    pub async fn start(self, group: GroupOptions, service: ServiceOptions) -> Result<Server, GroupError> {
        let failed = |source| GroupError::Io { what: "cannot open the metadata state".into(), source };
        let store = Arc::new(StateStore::open(&group.data, self.state).map_err(failed)?);
        let (durable, transport, clock) = (store.clone(), group.transport.clone(), group.clock.clone());
        let log = MemoryLog::open(self.log, Arc::new(move || durable.engine().durable_index()));
        let group = MetadataGroup::start_on(group, store, log).await?;
        Ok(Server { service: MetadataService::start(group.clone(), transport, clock, service), group })
    }
}

/// A clock that follows the paused time of a test's runtime.
pub struct PausedClock {
    begun: Instant,
    wall: Timestamp,
    monotonic: Duration,
    /// Each reading of the wall clock adds a nanosecond, so that later events have later timestamps.
    readings: AtomicU64,
    ahead_s: AtomicI64,
}

impl PausedClock {
    /// Moves the wall clock forward or back.
    pub fn step(&self, seconds: i64) {
        self.ahead_s.fetch_add(seconds, Ordering::Relaxed);
    }
}

impl Default for PausedClock {
    fn default() -> Self {
        let (wall, monotonic) = (SystemClock.wall(), SystemClock.monotonic());
        Self { begun: Instant::now(), wall, monotonic, readings: AtomicU64::new(0), ahead_s: AtomicI64::new(0) }
    }
}

impl Clock for PausedClock {
    fn wall(&self) -> Timestamp {
        let begun = Timestamp { seconds: self.wall.seconds + self.ahead_s.load(Ordering::Relaxed), ..self.wall };
        begun.plus(self.begun.elapsed() + Duration::from_nanos(self.readings.fetch_add(1, Ordering::Relaxed)))
    }

    fn monotonic(&self) -> Duration {
        self.monotonic + self.begun.elapsed()
    }
}
