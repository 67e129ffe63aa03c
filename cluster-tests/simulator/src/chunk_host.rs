//! The machine of a simulated chunk server: the state that survives crashes, and the server's startup. The production
//! service, block store, reporter and repair run on an in-memory disk.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_chunk::block_store::in_memory::{FaultyDisk, ForgetfulIndex, Operation};
use cairn_chunk::block_store::index::Index;
use cairn_chunk::block_store::options::Threads;
use cairn_chunk::block_store::{DiskStore, StoreOptions};
use cairn_chunk::collector::{Generations, MovedCopies};
use cairn_chunk::disk_set::DiskSet;
use cairn_chunk::identity::{DiskState, KnownDisk};
use cairn_chunk::re_replication::{Replicator, Traffic};
use cairn_chunk::report::{Introduction, MetadataLeader, Reporter, TableKeeper};
use cairn_chunk::service::ChunkService;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler, Transport};
use cairn_proto::ids::{DiskUuid, Incarnation};
use cairn_proto::protocol::ServiceError;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::invariants::old_copies::OldCopies;
use crate::network::{Network, Node, address_of};
use crate::planted::Planted;
use crate::planted_collection::{self, PlantedCollection};

/// Segments are small, so that a run fills several.
const SEGMENT_BYTES: u64 = 1 << 20;

/// The size of every disk.
pub(crate) const DISK_BYTES: u64 = 1 << 40;

/// The machine of one chunk server.
pub(crate) struct ChunkHost {
    node: Node,
    /// The machine whose identity this one has. It differs from `node` only for a cloned machine.
    identity: Node,
    pub(crate) disk: FaultyDisk,
    pub(crate) index: ForgetfulIndex,
    uuid: DiskUuid,
    /// Disks that the data directory lists but that are absent.
    missing: Vec<DiskUuid>,
    /// Whether the server fails to find its own disk at startup.
    pub(crate) is_unplugged: bool,
    planted: Option<Planted>,
    dice: Arc<Mutex<StdRng>>,
    /// The disks that the running process has open.
    running: Arc<Mutex<Option<Arc<DiskSet>>>>,
    /// The first invariant violation seen on this machine.
    pub(crate) violation: Arc<Mutex<Option<String>>>,
}

impl ChunkHost {
    /// Creates a machine with an empty disk and the identity of the machine `identity`.
    pub(crate) fn new(node: Node, identity: Node, dice: StdRng, planted: Option<Planted>) -> Self {
        let (disk, index) = (FaultyDisk::default(), ForgetfulIndex::default());
        disk.set_free_bytes(DISK_BYTES / 2);
        match planted {
            Some(Planted::AckBeforeSync) => disk.sync_lazily(),
            Some(Planted::DiskTrustsCache) => disk.ignore(Operation::Settle),
            Some(Planted::SpaceBeforeIndex) => index.flush_lazily(),
            _ => {}
        }
        Self {
            node,
            identity,
            disk,
            index,
            uuid: DiskUuid(identity as u128 + 2001),
            missing: Vec::new(),
            is_unplugged: false,
            planted,
            dice: Arc::new(Mutex::new(dice)),
            running: Arc::default(),
            violation: Arc::default(),
        }
    }

    /// Replaces the disk with an empty one while the server is down. The data directory still lists the old disk.
    pub(crate) fn replace_disk(&mut self) {
        if self.planted != Some(Planted::EmptyDiskBelieved) {
            self.missing.push(self.uuid);
            self.uuid = DiskUuid(self.uuid.0 + 1000);
        }
        self.disk.replace();
        self.index.remove();
        self.is_unplugged = false;
    }

    /// Copies the data directory and the disk to a machine with the same identity.
    pub(crate) fn copy_to(&self, other: &mut Self) {
        (other.uuid, other.missing) = (self.uuid, self.missing.clone());
        self.disk.copy_to(&other.disk);
    }

    /// Returns a function that opens the disks at startup.
    fn open_disks(&self) -> impl FnOnce() -> DiskSet + Send + 'static {
        let (disk, index, uuid) = (self.disk.open(), self.index.open(), self.uuid);
        let (missing, is_unplugged) = (self.missing.clone(), self.is_unplugged);
        let failed = |uuid, reason: String| KnownDisk {
            uuid,
            capacity_bytes: DISK_BYTES,
            path: Default::default(),
            state: DiskState::Failed(reason),
        };
        move || {
            let options =
                StoreOptions { segment_bytes: SEGMENT_BYTES, threads: Threads::Callers, ..StoreOptions::default() };
            let opened = match is_unplugged {
                true => Err("it is in no configured folder".to_owned()),
                false => Index::open_on(index, uuid).map_err(|error| error.to_string()).and_then(|index| {
                    DiskStore::open_on(disk, index, uuid, options).map_err(|error| error.to_string())
                }),
            };
            let (stores, mut lost) = match opened {
                Ok(store) => (vec![Arc::new(store)], Vec::new()),
                Err(reason) => (Vec::new(), vec![failed(uuid, reason)]),
            };
            lost.extend(missing.into_iter().map(|uuid| failed(uuid, "it is in no configured folder".into())));
            DiskSet::of_stores(stores).and(lost, options)
        }
    }

    /// Returns the disk's block store, if the server is running and the disk works.
    pub(crate) fn store(&self) -> Option<Arc<DiskStore>> {
        let running = self.running.lock();
        running.as_ref()?.slots().iter().find_map(|slot| slot.store())
    }

    /// Detaches a process that is about to end, so that its remaining writes do not reach the disk.
    pub(crate) fn detach(&self) {
        let disks = self.running.lock().take();
        drop(disks);
        self.disk.detach();
        self.index.detach();
        self.index.crash();
    }

    /// Returns the server's task, which runs until its runtime is dropped. The metadata servers are the machines
    /// `0..metadata`.
    pub(crate) fn start(
        &self,
        network: Arc<Network>,
        transport: Arc<dyn Transport>,
        life: u64,
        metadata: usize,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (node, identity, open_disks, dice) = (self.node, self.identity, self.open_disks(), self.dice.clone());
        let (running, planted, violation) = (self.running.clone(), self.planted, self.violation.clone());
        async move {
            let disks = Arc::new(open_disks());
            *running.lock() = Some(disks.clone());
            let servers: Vec<_> = (0..metadata).map(address_of).collect();
            let leader =
                Arc::new(MetadataLeader::new(transport.clone(), servers.clone().into()).expect("there are servers"));
            let tables = Arc::new(TableKeeper::new(leader.clone()));
            let traffic = Arc::new(Traffic::default());
            let generations = Arc::new(Generations::default());
            let of_copies = match planted {
                Some(Planted::RepairRevives) => planted_collection::newest_as_floor(generations.clone()),
                _ => generations.clone(),
            };
            let replicator =
                Replicator::new(transport.clone(), disks.clone(), tables.clone(), traffic.clone(), of_copies);
            let moved_copies =
                MovedCopies::new(transport, disks.clone(), tables.clone(), traffic.clone(), generations.clone());
            cairn_runtime::task::spawn(moved_copies.run());
            let incarnation = Incarnation(identity as u128 + 3001);
            let service = ChunkService::new(disks.clone(), tables.clone(), traffic, generations.clone());
            let service = service.introduced_as(incarnation).fetching_with(replicator.clone());
            let mut service: Arc<dyn RequestHandler> = match planted {
                Some(planted) => Arc::new(PlantedCollection { service: Arc::new(service), planted }),
                None => Arc::new(service),
            };
            if let Some(store) = disks.slots().iter().find_map(|slot| slot.store()) {
                service = Arc::new(OldCopies::new(service, &store, generations, violation));
            }
            let name = name_of(identity);
            let introduction =
                Introduction { incarnation, name: name.clone(), address: address_of(node), failure_domain: name };
            let reporter = Reporter::new(introduction, leader, disks, tables, replicator);
            network.serve(node, life, Arc::new(SlowDisk { service, dice }));
            reporter.run().await;
        }
    }
}

/// Returns the name of the chunk server with this identity.
pub(crate) fn name_of(identity: Node) -> String {
    format!("chunk{identity}")
}

/// Simulates disk latency by delaying each request before it is handled and before it is answered.
struct SlowDisk {
    service: Arc<dyn RequestHandler>,
    dice: Arc<Mutex<StdRng>>,
}

impl SlowDisk {
    async fn wait(&self) {
        let micros = {
            let mut dice = self.dice.lock();
            if dice.random_bool(0.01) { dice.random_range(5_000..80_000) } else { dice.random_range(50..2_000) }
        };
        tokio::time::sleep(Duration::from_micros(micros)).await;
    }
}

#[async_trait]
impl RequestHandler for SlowDisk {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        self.wait().await;
        let answer = self.service.handle(peer, incoming).await;
        self.wait().await;
        answer
    }
}
