//! Chunk servers over real QUIC, with a metadata leader of the tests' own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use cairn_chunk::disk_set::DiskSet;
use cairn_chunk::identity::{DataDirectory, KnownDisk};
use cairn_chunk::server::{ChunkServer, ServerSettings};
use cairn_net::identity::{ClusterAuthority, Gate, Identity};
use cairn_net::transport::quic::{QuicServer, QuicServerHandle, QuicTransport, Tuning};
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler, TransportError, request};
use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{ChunkNodeId, ClusterId, DiskId, Generation, PoolId, RequestId, TableEpoch};
use cairn_proto::partition_table::{DiskLocation, PartitionRow, PartitionTable};
use cairn_proto::pools::Code;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, Encoding, GetRange, GotRange, PutBlock, PutOutcome};
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest, RepairTask, Seal};
use cairn_proto::protocol::{Role, Service, ServiceError};
use cairn_proto::table_changes::TableUpdate;
use cairn_runtime::boxed;
use cairn_runtime::config::IdentityFiles;
use parking_lot::Mutex;

use super::{LIMIT, name_of, quiet};

#[derive(Default)]
pub(crate) struct LeaderState {
    /// Incarnation and address of each server, in the order in which they came.
    pub servers: Vec<(u128, String, SocketAddr)>,
    pub damaged: Vec<(BlockId, DiskId)>,
    pub repaired: Vec<(BlockId, DiskId)>,
    pub tasks: Vec<RepairTask>,
    /// Disks in the last report of the first server.
    pub reported: Vec<DiskId>,
    pub epoch: u64,
    /// The only disk that owns anything; None: all do.
    pub owner: Option<DiskId>,
    /// Owners besides the first disk of each server.
    pub more_owners: Vec<DiskId>,
    /// Whether the table has a 2+1 pool whose position n is on server n.
    pub has_classes: bool,
    pub refuses_reports: bool,
    pub refused_reports: u32,
    pub table_requests: u32,
}

/// A metadata leader: server n gets number n, and its disks the numbers from 10·n.
#[derive(Default)]
pub(crate) struct Leader(pub Mutex<LeaderState>);

impl LeaderState {
    fn table(&self) -> PartitionTable {
        let disk = |(n, (_, name, address)): (usize, &(u128, String, SocketAddr))| {
            let location = DiskLocation { node: ChunkNodeId(n as u32), name: name.clone(), address: *address };
            (DiskId(10 * n as u32), location)
        };
        let disks: BTreeMap<_, _> = self.servers.iter().enumerate().map(disk).collect();
        let current = match self.owner {
            Some(owner) => vec![owner],
            None => disks.keys().chain(&self.more_owners).copied().collect(),
        };
        let rows = vec![PartitionRow { current, next: Vec::new() }; 4];
        let of_position =
            |(pool, disk): (PoolId, &DiskId)| (pool, vec![PartitionRow { current: vec![*disk], next: Vec::new() }; 4]);
        let positions = PoolId::with_code(Code::ALL[0]).parts().zip(disks.keys()).filter(|_| self.has_classes);
        PartitionTable {
            epoch: TableEpoch(self.epoch),
            pool: PoolId::DEFAULT,
            folder_pools: positions.map(of_position).collect(),
            replicas: 1,
            rows,
            disks,
        }
    }
}

#[async_trait]
impl RequestHandler for Leader {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let mut state = self.0.lock();
        let reply = match incoming.message()? {
            ChunkControlRequest::Register(registration) => {
                assert_eq!(registration.name, peer.name);
                let id = registration.incarnation.0;
                let known = state.servers.iter().position(|server| server.0 == id);
                let server = (id, registration.name, registration.address);
                let number = known.unwrap_or(state.servers.len());
                match known {
                    Some(known) => state.servers[known] = server,
                    None => state.servers.push(server),
                }
                state.epoch += 1;
                ChunkControlReply::Registered {
                    node: ChunkNodeId(number as u32),
                    disks: (0..registration.disks.len()).map(|disk| DiskId((10 * number + disk) as u32)).collect(),
                }
            }
            ChunkControlRequest::Heartbeat { heartbeat, address, .. } => {
                if state.refuses_reports {
                    state.refused_reports += 1;
                    return Err(ServiceError::Unavailable { reason: "on purpose".to_owned() });
                }
                state.damaged.extend(heartbeat.damaged);
                if heartbeat.node == ChunkNodeId(0) {
                    state.reported = heartbeat.disks.iter().map(|disk| disk.disk).collect();
                }
                let repaired = heartbeat.repaired;
                state.tasks.retain(|task| !repaired.contains(&(task.block, task.disk)));
                state.repaired.extend(repaired);
                let mine = |task: &&RepairTask| heartbeat.disks.iter().any(|disk| disk.disk.0 / 10 == task.disk.0 / 10);
                let tasks = state.tasks.iter().filter(mine).cloned().collect();
                let register = state.servers[heartbeat.node.0 as usize].2 != address;
                let (table, time) = (TableEpoch(state.epoch), Timestamp::default());
                ChunkControlReply::Heard { table, tasks, register, servers: Vec::new(), time }
            }
            ChunkControlRequest::OpenDisks { .. } => {
                ChunkControlReply::DisksOpened(Seal { opening: state.epoch, heard: Timestamp::default() })
            }
            ChunkControlRequest::MayFormat { .. } => ChunkControlReply::Formattable,
            ChunkControlRequest::MayRemoveDisk(_) | ChunkControlRequest::MayStop => panic!("only cairnctl asks this"),
            ChunkControlRequest::MetadataFloors => ChunkControlReply::MetadataFloors(Vec::new()),
            ChunkControlRequest::Table { known } => {
                state.table_requests += 1;
                let is_behind = known.0 < state.epoch;
                ChunkControlReply::Table(if is_behind {
                    TableUpdate::Whole(state.table())
                } else {
                    TableUpdate::Unchanged
                })
            }
        };
        Answer::message(&reply)
    }
}

pub(crate) struct Cluster {
    pub directory: tempfile::TempDir,
    pub authority: ClusterAuthority,
    pub leader: Arc<Leader>,
    pub leader_end: QuicServerHandle,
    pub mount: QuicTransport,
    /// A metadata server's end.
    pub meta: QuicTransport,
    /// Another chunk server's end.
    pub chunk: QuicTransport,
}

pub(crate) struct Running {
    pub server: ChunkServer,
    pub disks: Arc<DiskSet>,
    /// Keeps the lock of the data folder.
    pub _data: DataDirectory,
    pub disk: DiskId,
    pub gate: Arc<Gate>,
}

impl Running {
    /// Describes these bytes for a put on this server's disk.
    pub(crate) fn put_block(&self, data: &Bytes) -> PutBlock {
        PutBlock {
            block: name_of(data),
            disk: self.disk,
            encoding: Encoding::Plain,
            logical_bytes: data.len() as u32,
            stored_bytes: data.len() as u32,
            reserve: false,
        }
    }
}

/// Returns a put that asks for no particular generation.
pub(crate) fn put_request(table: TableEpoch, blocks: Vec<PutBlock>) -> ChunkRequest {
    ChunkRequest::Put { table, at_least: vec![Generation(0); blocks.len()], blocks }
}

/// Returns the outcomes in the response to a put.
pub(crate) fn put_outcomes(reply: ChunkReply) -> Vec<PutOutcome> {
    let ChunkReply::Put(stored) = reply else { panic!("{reply:?}") };
    stored.into_iter().map(|(outcome, _)| outcome).collect()
}

/// Network parameters whose timeouts a slow machine does not reach.
fn tuning() -> Tuning {
    Tuning { connect_timeout: LIMIT, idle_timeout: LIMIT, ..Tuning::default() }
}

fn identity(directory: &Path, authority: &ClusterAuthority, role: Role, name: &str) -> Identity {
    let files: IdentityFiles = authority.issue_into(directory, role, name).unwrap();
    Identity::load(&files).unwrap()
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let pki = directory.path().join("pki");
        std::fs::create_dir(&pki).unwrap();
        authority.write(&pki.join("ca.pem"), &pki.join("ca.key")).unwrap();
        let leader = Arc::new(Leader::default());
        let meta = identity(&pki, &authority, Role::Metadata, "meta1");
        let leader_end =
            QuicServer::serve_with("127.0.0.1:0".parse().unwrap(), &meta, leader.clone(), tuning()).unwrap();
        let mount = QuicTransport::with_tuning(&identity(&pki, &authority, Role::Mount, "mount1"), tuning()).unwrap();
        let meta = QuicTransport::with_tuning(&meta, tuning()).unwrap();
        let chunk = QuicTransport::with_tuning(&identity(&pki, &authority, Role::Chunk, "other"), tuning()).unwrap();
        Self { directory, authority, leader, leader_end, mount, meta, chunk }
    }

    /// Starts a cluster with the chunk server `chunk1`.
    #[boxed]
    pub(crate) async fn with_server() -> (Self, Running) {
        let cluster = Self::start().await;
        let server = cluster.chunk("chunk1").await;
        (cluster, server)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns a transport with a new identity, and that identity's gate.
    pub(crate) fn peer(&self, role: Role, name: &str) -> (QuicTransport, Arc<Gate>) {
        let identity = identity(&self.path("pki"), &self.authority, role, name);
        (QuicTransport::with_tuning(&identity, tuning()).unwrap(), identity.gate().clone())
    }

    #[boxed]
    pub(crate) async fn chunk(&self, name: &str) -> Running {
        self.chunk_on(name, |disks| DiskSet::open(disks, quiet())).await
    }

    pub(crate) async fn chunk_on(&self, name: &str, disks: impl FnOnce(Vec<KnownDisk>) -> DiskSet) -> Running {
        let identity = identity(&self.path("pki"), &self.authority, Role::Chunk, name);
        let data = self.path(name);
        let mut directory = DataDirectory::open(&data, &[data.join("disk1")], identity.peer().cluster, name).unwrap();
        let disks = Arc::new(disks(directory.take_disks()));
        let settings = ServerSettings {
            listen: "127.0.0.1:0".parse().unwrap(),
            metadata: vec![self.leader_end.local_address()].into(),
            failure_domain: name.to_owned(),
            incarnation: directory.incarnation(),
        };
        let transport = Arc::new(QuicTransport::with_tuning(&identity, tuning()).unwrap());
        let server = ChunkServer::start(&identity, transport, disks.clone(), settings).unwrap();
        let mut registered = server.registered();
        tokio::time::timeout(LIMIT, registered.wait_for(|yes| *yes)).await.unwrap().unwrap();
        let disk = disks.numbered()[0].0;
        Running { server, disks, _data: directory, disk, gate: identity.gate().clone() }
    }

    pub(crate) async fn ask(
        &self,
        to: &Running,
        message: ChunkRequest,
        payload: Vec<Bytes>,
    ) -> Result<(ChunkReply, Bytes), TransportError> {
        send(&self.mount, to, message, payload).await
    }

    /// Another chunk server asks.
    pub(crate) async fn ask_as_chunk(&self, to: &Running, message: ChunkRequest) -> Result<ChunkReply, TransportError> {
        send(&self.chunk, to, message, Vec::new()).await.map(|(reply, _)| reply)
    }

    /// The leader asks a chunk server.
    pub(crate) async fn command(&self, to: &Running, message: ChunkRequest) -> Result<ChunkReply, TransportError> {
        send(&self.meta, to, message, Vec::new()).await.map(|(reply, _)| reply)
    }

    #[boxed]
    pub(crate) async fn put(&self, to: &Running, table: u64, blocks: &[Bytes]) -> Vec<PutOutcome> {
        let put = |data: &Bytes| to.put_block(data);
        let message = put_request(TableEpoch(table), blocks.iter().map(put).collect());
        put_outcomes(self.ask(to, message, blocks.to_vec()).await.unwrap().0)
    }

    #[boxed]
    pub(crate) async fn get(&self, from: &Running, block: BlockId, offset: u32, length: u32) -> (GotRange, Bytes) {
        let ranges = vec![GetRange { block, disk: from.disk, offset, length }];
        match self.ask(from, ChunkRequest::Get { ranges }, Vec::new()).await.unwrap() {
            (ChunkReply::Got(got), payload) => (got[0], payload),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn wait_for(&self, what: &str, so: impl Fn(&LeaderState) -> bool) {
        let began = Instant::now();
        while !so(&self.leader.0.lock()) {
            assert!(began.elapsed() < LIMIT, "waited in vain until {what}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[boxed]
pub(crate) async fn send(
    end: &QuicTransport,
    to: &Running,
    message: ChunkRequest,
    payload: Vec<Bytes>,
) -> Result<(ChunkReply, Bytes), TransportError> {
    let (address, timeout) = (to.server.local_address(), LIMIT);
    request(end, address, Service::Chunk, RequestId::random(), timeout, &message, payload).await
}
