//! Chunk servers as the metadata group sees them: registration, the first table, damage and repair,
//! and a wiped server whose partitions move to its successor. The chunk servers here are the
//! protocol's other side only; what they do with a task is tested in their own crate. They keep no bytes of blocks, only
//! how new the replicas are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::support::{Background, Client, Cluster, Mount, quick, until};
use crate::addresses::own_address;
use crate::slow_machine::tuning;
use async_trait::async_trait;
use cairn_admin::may_stop::{self, Verdict};
use cairn_meta::service::ServiceTimings;
use cairn_net::transport::quic::{QuicServer, QuicServerHandle};
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{
    ChunkNodeId, DiskId, DiskUuid, Generation, Incarnation, InodeId, PoolId, RequestId, TableEpoch,
};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, ClusterStatus, NodeState};
use cairn_proto::protocol::block_gc::{DeleteReplicas, DiskSpace, HeldBlock};
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};
use cairn_proto::protocol::chunk_control::{
    ChunkControlReply, ChunkControlRequest, DiskReport, Heartbeat, RegisteredDisk, Registration, RepairTask, Seal,
};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, Query, QueryResult};
use cairn_proto::protocol::programs::Program;
use cairn_proto::protocol::weights::Weighed;
use cairn_proto::protocol::{Role, Service, ServiceError};
use cairn_proto::table_changes::TableUpdate;
use cairn_proto::typed;
use cairn_runtime::boxed;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

pub(crate) const CAPACITY: u64 = 1 << 30;

/// What a chunk server says. It answers at its address and reports all the time.
pub(crate) struct ChunkServer {
    client: Client,
    registration: Registration,
    node: ChunkNodeId,
    pub(crate) disk: DiskId,
    pub(crate) replicas: Arc<Replicas>,
    endpoint: QuicServerHandle,
    /// Tasks that came with reports and were not looked at.
    tasks: Arc<Mutex<Vec<RepairTask>>>,
    /// What it last said of its disk.
    damaged_blocks: Arc<AtomicU64>,
    /// Held during a heartbeat, so that one with an older state of the disk cannot arrive after a newer one.
    turn: Arc<tokio::sync::Mutex<()>>,
    _beats: Background,
}

/// The one disk of a server: names and generations of its replicas.
pub(crate) struct Replicas {
    incarnation: Incarnation,
    run: u64,
    disk: OnceLock<DiskId>,
    /// The failure of the disk that heartbeats report.
    pub(crate) failure: Mutex<Option<String>>,
    /// The free space that heartbeats report.
    pub(crate) free_bytes: AtomicU64,
    pub(crate) blocks: Mutex<BTreeMap<BlockId, Generation>>,
    /// Whether the disk refuses to list its blocks, so that no check of it ends.
    is_unlisted: AtomicBool,
}

impl Replicas {
    fn delete(&self, delete: &DeleteReplicas) -> bool {
        let mut blocks = self.blocks.lock();
        for block in &delete.blocks {
            if blocks.get(block).is_some_and(|generation| *generation < delete.condemned) {
                blocks.remove(block);
            }
        }
        true
    }

    fn raise(&self, block: BlockId, at_least: Generation) -> Option<Generation> {
        let mut blocks = self.blocks.lock();
        let generation = blocks.get_mut(&block)?;
        *generation = at_least.max(*generation);
        Some(*generation)
    }

    fn list(&self, after: Option<BlockId>, limit: u32) -> ChunkReply {
        let blocks = self.blocks.lock();
        let behind = blocks.range((after.map_or(Unbounded, Excluded), Unbounded));
        let held = |(block, generation): (&BlockId, &Generation)| HeldBlock {
            block: *block,
            generation: *generation,
            stored_bytes: 4096,
            is_damaged: false,
        };
        let page: Vec<HeldBlock> = behind.map(held).take(limit as usize).collect();
        ChunkReply::Inventory { end: page.len() < limit as usize, blocks: page }
    }
}

#[async_trait]
impl RequestHandler for Replicas {
    async fn handle(&self, _: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        Answer::message(&match incoming.message::<ChunkRequest>()? {
            ChunkRequest::Identify => ChunkReply::Identified { incarnation: self.incarnation },
            ChunkRequest::Collect { run, deletes, .. } => {
                let done =
                    if run == self.run { deletes.iter().map(|delete| self.delete(delete)).collect() } else { vec![] };
                let live_bytes = 4096 * self.blocks.lock().len() as u64;
                let space =
                    self.disk.get().map(|&disk| DiskSpace { disk, live_bytes, dead_bytes: 1, returned_bytes: 0 });
                ChunkReply::Collected { run: self.run, done, space: space.into_iter().collect() }
            }
            ChunkRequest::Held { blocks, .. } => {
                ChunkReply::Held(blocks.into_iter().map(|(block, at_least)| self.raise(block, at_least)).collect())
            }
            ChunkRequest::Inventory { .. } if self.is_unlisted.load(SeqCst) => {
                return Err(ServiceError::Unavailable { reason: "on purpose".to_owned() });
            }
            ChunkRequest::Inventory { after, limit, .. } => self.list(after, limit),
            ChunkRequest::Describe => ChunkReply::Described(Program::own(None)),
            ChunkRequest::Compression => ChunkReply::Compression(Default::default()),
            other => panic!("{other:?}"),
        })
    }
}

pub(crate) fn report_of(disk: DiskId, damaged_blocks: u64) -> DiskReport {
    DiskReport {
        disk,
        capacity_bytes: CAPACITY,
        free_bytes: CAPACITY / 2,
        reserve_bytes: CAPACITY / 100,
        room_bytes: CAPACITY / 2,
        file_system: 0,
        blocks: 0,
        damaged_blocks,
        failure: None,
    }
}

/// Returns a heartbeat that reports no damage and no repairs.
pub(crate) fn heartbeat(node: ChunkNodeId, incarnation: Incarnation, disks: Vec<DiskReport>) -> Heartbeat {
    Heartbeat { node, incarnation, table: TableEpoch(0), disks, damaged: vec![], repaired: vec![] }
}

/// No leader takes this time for an outdated one.
const LATEST: Timestamp = Timestamp { seconds: i64::MAX, nanos: 0 };

pub(crate) fn sent_from(address: SocketAddr, heartbeat: Heartbeat) -> ChunkControlRequest {
    ChunkControlRequest::Heartbeat { address, sync_micros: Vec::new(), heartbeat, heard: LATEST }
}

/// Starts a group of one with a mount and three chunk servers, and waits for the first table.
#[boxed]
pub(crate) async fn with_three_servers(timings: ServiceTimings) -> (Cluster, Mount, Vec<ChunkServer>) {
    let cluster = Cluster::start(1, timings).await;
    let (mount, mut servers) = (cluster.mount("m1").await, Vec::new());
    for name in ["c1", "c2", "c3"] {
        servers.push(ChunkServer::start(&cluster, name).await);
    }
    table(&mount).await;
    (cluster, mount, servers)
}

/// Answers at an address like a chunk server that has not registered.
async fn listen(
    cluster: &Cluster,
    name: &str,
    address: SocketAddr,
    incarnation: Incarnation,
) -> (Arc<Replicas>, QuicServerHandle) {
    let identity = cluster.identity(Role::Chunk, name);
    let replicas = Arc::new(Replicas {
        incarnation,
        run: RequestId::random().0,
        disk: OnceLock::new(),
        failure: Mutex::default(),
        free_bytes: AtomicU64::new(CAPACITY / 2),
        blocks: Mutex::default(),
        is_unlisted: AtomicBool::new(false),
    });
    // The address may be in use for a moment after its last server has ended.
    let endpoint =
        until("the address", || async { QuicServer::serve_with(address, &identity, replicas.clone(), tuning()).ok() })
            .await;
    (replicas, endpoint)
}

impl ChunkServer {
    pub(crate) async fn start(cluster: &Cluster, name: &str) -> Self {
        Self::try_start(cluster, name, own_address(), Incarnation::random()).await.unwrap()
    }

    async fn try_start(
        cluster: &Cluster,
        name: &str,
        address: SocketAddr,
        incarnation: Incarnation,
    ) -> Result<Self, ServiceError> {
        Self::with_disk(cluster, name, address, incarnation, DiskUuid::random()).await
    }

    #[boxed]
    async fn with_disk(
        cluster: &Cluster,
        name: &str,
        address: SocketAddr,
        incarnation: Incarnation,
        uuid: DiskUuid,
    ) -> Result<Self, ServiceError> {
        let (replicas, endpoint) = listen(cluster, name, address, incarnation).await;
        let registration = Registration {
            incarnation,
            name: name.into(),
            address: endpoint.local_address(),
            failure_domain: name.into(),
            disks: vec![RegisteredDisk { uuid, capacity_bytes: CAPACITY }],
        };
        let client = cluster.client(Role::Chunk, name);
        // The leader's probe can time out, or use its connection to the former server. A real server also tries again.
        let response = until("the leader's probe", || async {
            let response = client.control(ChunkControlRequest::Register(registration.clone())).await;
            let is_unreached = response.as_ref().is_err_and(|error| error.to_string().contains("cannot reach"));
            (!is_unreached).then_some(response)
        })
        .await;
        let (node, disk) = match response? {
            ChunkControlReply::Registered { node, disks } => (node, disks[0]),
            other => panic!("{other:?}"),
        };
        let tasks: Arc<Mutex<Vec<RepairTask>>> = Arc::default();
        let (sender, taken, damaged_blocks) = (client.clone(), tasks.clone(), Arc::new(AtomicU64::new(0)));
        replicas.disk.set(disk).unwrap();
        let (damage, state) = (damaged_blocks.clone(), replicas.clone());
        let turn = Arc::new(tokio::sync::Mutex::new(()));
        let (shared_turn, address) = (turn.clone(), registration.address);
        let beats = Background::spawn(async move {
            loop {
                let own_turn = shared_turn.lock().await;
                let (failure, free_bytes) = (state.failure.lock().clone(), state.free_bytes.load(SeqCst));
                let heartbeat = heartbeat(
                    node,
                    incarnation,
                    vec![DiskReport { failure, free_bytes, ..report_of(disk, damage.load(SeqCst)) }],
                );
                if let Ok(ChunkControlReply::Heard { tasks, .. }) = sender.control(sent_from(address, heartbeat)).await
                {
                    taken.lock().extend(tasks);
                }
                drop(own_turn);
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
        Ok(Self { client, registration, node, disk, replicas, endpoint, tasks, damaged_blocks, turn, _beats: beats })
    }

    /// Announces the disk with a seal, and returns a seal that a clean stop would write.
    async fn open_disk(&self, found: Option<Seal>) -> Seal {
        let (node, address, disks) = (self.node, self.registration.address, vec![(self.disk, found)]);
        match self.client.control(ChunkControlRequest::OpenDisks { node, address, disks }).await.unwrap() {
            ChunkControlReply::DisksOpened(seal) => Seal { heard: LATEST, ..seal },
            other => panic!("{other:?}"),
        }
    }

    /// The process ends; what it was is left.
    async fn stop(self) -> (Client, Registration, ChunkNodeId, DiskId) {
        self.endpoint.shutdown(Duration::from_millis(100)).await;
        (self.client, self.registration, self.node, self.disk)
    }

    #[boxed]
    pub(crate) async fn report(
        &self,
        damaged: Vec<BlockId>,
        repaired: Vec<BlockId>,
        damaged_blocks: u64,
    ) -> (Vec<RepairTask>, bool) {
        let _turn = self.turn.lock().await;
        self.damaged_blocks.store(damaged_blocks, SeqCst);
        let heartbeat = Heartbeat {
            damaged: damaged.into_iter().map(|block| (block, self.disk)).collect(),
            repaired: repaired.into_iter().map(|block| (block, self.disk)).collect(),
            ..heartbeat(self.node, self.registration.incarnation, vec![report_of(self.disk, damaged_blocks)])
        };
        match self.client.control(sent_from(self.registration.address, heartbeat)).await.unwrap() {
            ChunkControlReply::Heard { mut tasks, register, .. } => {
                tasks.append(&mut self.tasks.lock());
                (tasks, register)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Reports until there is a task, and takes all of them.
    #[boxed]
    pub(crate) async fn tasks(&self) -> Vec<RepairTask> {
        until("tasks", || async {
            let (tasks, register) = self.report(vec![], vec![], 0).await;
            assert!(!register);
            (!tasks.is_empty()).then_some(tasks)
        })
        .await
    }
}

/// The first table waits for all three servers, however long a busy machine takes to register them.
pub(crate) fn patient() -> ServiceTimings {
    ServiceTimings { first_table_grace: Duration::from_secs(3600), ..quick() }
}

pub(crate) fn block(n: u8) -> BlockId {
    BlockId { pool: PoolId::DEFAULT, hash: BlockHash(*blake3::hash(&[n]).as_bytes()) }
}

/// A commit of one block, which some disks lack. The other replicas have the generation `put`.
pub(crate) fn commit(inode: InodeId, at: u64, block: BlockId, missed: Vec<DiskId>, put: u64) -> Mutation {
    let content = ExtentContent::Block(BlockReference { block, block_offset: 0, block_length: 4096 });
    let extent = Extent { offset: at * 4096, length: 4096, content };
    let extents = vec![NewExtent { extent, missed, table: TableEpoch(u64::MAX) }];
    let (generations, append) = (vec![Generation(put)], false);
    Mutation::CommitStored { inode, extents, generations, append, minimum_size: 0, mtime: None, clear_suid_sgid: true }
}

#[boxed]
pub(crate) async fn table(mount: &Mount) -> PartitionTable {
    until("a partition table", || async {
        let table = mount.client.get(typed!(MetadataRequest::Table { known: TableEpoch(0) })).await;
        let TableUpdate::Whole(table) = table else { return None };
        Some(table).filter(|table| !table.rows.is_empty())
    })
    .await
}

async fn status(admin: &Client) -> ClusterStatus {
    admin.report(typed!(AdminRequest::Status)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_register_get_a_table_and_repair_what_is_missing() {
    let (mut cluster, mount, servers) = with_three_servers(patient()).await;
    let admin = cluster.client(Role::Admin, "root");
    let table = table(&mount).await;
    assert_eq!(table.rows.len(), 64);
    let all: BTreeSet<DiskId> = servers.iter().map(|server| server.disk).collect();
    for row in &table.rows {
        assert_eq!(row.current.iter().copied().collect::<BTreeSet<_>>(), all);
        assert!(row.next.is_empty());
    }
    let foreign = Registration { name: "c2".into(), ..servers[0].registration.clone() };
    let refused = servers[0].client.control(ChunkControlRequest::Register(foreign)).await;
    assert!(matches!(refused, Err(ServiceError::Forbidden { .. })), "{refused:?}");

    // A commit that missed a disk, a report of a mount, and a report of the server itself.
    for server in &servers {
        server.report(vec![], vec![], 0).await;
    }
    let inode = mount.create("f", None).await;
    mount.mutate(commit(inode, 0, block(0), vec![servers[2].disk], 1)).await.unwrap();
    mount.mutate(commit(inode, 1, block(1), vec![], 1)).await.unwrap();
    mount.mutate(commit(inode, 2, block(2), vec![], 1)).await.unwrap();
    let damaged = vec![(block(1), servers[2].disk), (block(1), DiskId(999)), (block(9), servers[2].disk)];
    mount.client.metadata(MetadataRequest::ReportDamage { damaged }).await.unwrap();
    servers[2].report(vec![block(2)], vec![], 1).await;
    assert_eq!(status(&admin).await.under_replicated_blocks, 3);
    assert_eq!(status(&admin).await.chunk[2].state, NodeState::Degraded);
    // Each task is repeated on its own schedule, so tasks that different scans have found may never come together.
    let seen = Mutex::new(BTreeSet::new());
    until("all three tasks", || async {
        let (tasks, _) = servers[2].report(vec![], vec![], 0).await;
        for task in &tasks {
            assert_eq!(task.disk, servers[2].disk);
            assert_eq!(task.sources.len(), 2);
            assert!(!task.sources.contains(&task.disk));
            seen.lock().insert(task.block);
        }
        (seen.lock().len() >= 3).then_some(())
    })
    .await;
    let wanted = seen.into_inner();
    assert_eq!(wanted, BTreeSet::from([block(0), block(1), block(2)]));
    servers[2].report(vec![], wanted.into_iter().collect(), 0).await;
    let healed = status(&admin).await;
    assert_eq!(healed.under_replicated_blocks, 0);
    assert!(healed.chunk.iter().all(|server| server.state == NodeState::Up));

    match mount.query(Query::Statfs).await.unwrap() {
        QueryResult::Statfs(space) => {
            assert_eq!((space.total_bytes, space.free_bytes), (CAPACITY - CAPACITY / 100, CAPACITY / 2))
        }
        other => panic!("{other:?}"),
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_cluster_moves_no_partition_to_its_fourth_server() {
    let timings = ServiceTimings { table_spread: Duration::from_secs(3600), ..patient() };
    let (mut cluster, mount, _servers) = with_three_servers(timings).await;
    let fourth = ChunkServer::start(&cluster, "c4").await;
    let rows = until("partitions for the fourth server", || async {
        Some(table(&mount).await.rows).filter(|rows| rows.iter().any(|row| row.owns(fourth.disk)))
    })
    .await;
    assert_eq!(rows.iter().filter(|row| !row.next.is_empty()).count(), 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_server_gets_everything_back_also_what_is_written_meanwhile() {
    let (mut cluster, mount, mut servers) = with_three_servers(patient()).await;
    let admin = cluster.client(Role::Admin, "root");
    let inode = mount.create("f", None).await;
    for n in 0..30 {
        mount.mutate(commit(inode, u64::from(n), block(n), vec![], 1)).await.unwrap();
    }
    let (client, was, node, lost) = servers.remove(1).stop().await;
    let heir = ChunkServer::try_start(&cluster, "c2", was.address, Incarnation::random()).await.unwrap();
    assert_ne!(heir.disk, lost);
    let heartbeat = heartbeat(node, was.incarnation, vec![report_of(lost, 0)]);
    let answer = client.control(sent_from(was.address, heartbeat)).await;
    assert!(
        matches!(answer, Ok(ChunkControlReply::Heard { register: true, .. })),
        "the former self is not believed any more"
    );
    let moving = until("the move", || async {
        let status = status(&admin).await;
        (status.moving_partitions > 0).then_some(status)
    })
    .await;
    assert_eq!(moving.moving_partitions, 64);
    // The files have been looked through when the first task comes. Now a mount commits that knows
    // nothing of the move: it misses nobody.
    let mut tasks = heir.tasks().await;
    mount.mutate(commit(inode, 30, block(30), vec![], 1)).await.unwrap();
    let mut held = BTreeSet::new();
    loop {
        assert!(tasks.iter().all(|task| task.sources.contains(&servers[0].disk)));
        let blocks: Vec<BlockId> = tasks.into_iter().map(|task| task.block).collect();
        assert!(status(&admin).await.moving_partitions > 0, "not finished while a block is missing");
        held.extend(blocks.iter().copied());
        heir.report(vec![], blocks, 0).await;
        if held.contains(&block(30)) && held.len() >= 31 {
            break;
        }
        // Longer than a move takes that waits for nothing: it must wait for the rest.
        tokio::time::sleep(Duration::from_millis(700)).await;
        tasks = heir.tasks().await;
    }
    assert_eq!(held, (0..31).map(block).collect());
    until("the end of the move", || async { (status(&admin).await.moving_partitions == 0).then_some(()) }).await;
    let owners = BTreeSet::from([servers[0].disk, heir.disk, servers[1].disk]);
    let table = table(&mount).await;
    for row in &table.rows {
        assert_eq!(row.current.iter().copied().collect::<BTreeSet<_>>(), owners);
    }
    assert_eq!(table.disks[&heir.disk].node, heir.node);
    assert_eq!(status(&admin).await.under_replicated_blocks, 0);
    let names: Vec<_> = status(&admin).await.chunk.into_iter().map(|server| server.name).collect();
    assert_eq!(names, ["c1", "c3", "c2"], "the retired one is not shown");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_asks_chunk_servers_nothing_twice_and_goes_on() {
    let mut cluster = Cluster::start(3, quick()).await;
    let mount = cluster.mount("m1").await;
    let server = ChunkServer::start(&cluster, "c1").await;
    let _other = ChunkServer::start(&cluster, "c2").await;
    let before = table(&mount).await;
    assert!(before.rows.iter().all(|row| row.current.len() == 2), "two servers are a write quorum of three");
    let leader = cluster.leader().await;
    cluster.stop_node(leader).await;
    let inode = mount.create("f", None).await;
    mount.mutate(commit(inode, 0, block(0), vec![server.disk], 1)).await.unwrap();
    let (_, register) = server.report(vec![], vec![], 0).await;
    assert!(!register, "the registration is replicated");
    assert_eq!(server.tasks().await[0].block, block(0));
    assert_eq!(table(&mount).await.rows, before.rows);
    cluster.stop().await;
}

/// Most metadata servers were wiped and formatted again, and those that have the data are off.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_knows_nothing_of_blocks_that_are_there_serves_nobody() {
    let mut cluster = Cluster::start(1, quick()).await;
    let first = ChunkServer::start(&cluster, "c1").await;
    let disks = vec![DiskReport { blocks: 5, ..report_of(first.disk, 0) }];
    let heartbeat = heartbeat(first.node, first.registration.incarnation, disks);
    let leader = cluster.address(cluster.leader().await);
    let refused = |answer: Option<ServiceError>| {
        let error = answer.expect("refused").to_string();
        assert!(error.contains("c1 has blocks") && error.contains("data directories"), "{error}");
    };
    let report = sent_from(first.registration.address, heartbeat);
    refused(first.client.ask::<_, ChunkControlReply>(leader, Service::ChunkControl, &report).await.err());
    // Others that are empty do not make it a cluster.
    let _others = [ChunkServer::start(&cluster, "c2").await, ChunkServer::start(&cluster, "c3").await];
    tokio::time::sleep(quick().first_table_grace * 4).await;
    let mount = cluster.client(Role::Mount, "m1");
    let open = MetadataRequest::OpenSession { client: "m1".into() };
    refused(mount.ask::<_, MetadataReply>(leader, Service::Metadata, &open).await.err());
    let known = MetadataRequest::Table { known: TableEpoch(0) };
    let table = mount.ask::<_, MetadataReply>(leader, Service::Metadata, &known).await.unwrap();
    assert!(matches!(&table, MetadataReply::Table(TableUpdate::Unchanged)), "{table:?}");
    let admin = cluster.client(Role::Admin, "root");
    refused(admin.ask::<_, AdminReply>(leader, Service::Admin, &AdminRequest::Status).await.err());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_identity_is_one_server_that_can_be_reached() {
    let mut cluster = Cluster::start(1, quick()).await;
    let anywhere: SocketAddr = ([127, 0, 0, 1], 0).into();
    let first = ChunkServer::start(&cluster, "c1").await;
    let was = first.registration.clone();
    let refused = |answer: Result<ChunkServer, ServiceError>, words: &str| {
        let error = answer.err().expect("refused").to_string();
        assert!(error.contains(words), "{error}");
    };
    // A copy of the machine; a second machine with a copy of the certificate only.
    refused(ChunkServer::try_start(&cluster, "c1", anywhere, was.incarnation).await, "same data directory");
    refused(ChunkServer::try_start(&cluster, "c1", anywhere, Incarnation::random()).await, "stop that one first");
    let nowhere = Registration { address: own_address(), name: "c2".into(), ..was.clone() };
    let nowhere = Registration { incarnation: Incarnation::random(), ..nowhere };
    let answer = cluster.client(Role::Chunk, "c2").control(ChunkControlRequest::Register(nowhere)).await;
    let error = answer.expect_err("nobody answers there").to_string();
    assert!(error.contains("cannot reach") && error.contains("`listen`"), "{error}");
    // The first one lives on as if nothing had happened.
    assert!(!first.report(vec![], vec![], 0).await.1);
    cluster.stop().await;
}

/// A machine is off for a moment while the leader changes: nobody has heard it, and its copy is refused all the same.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_does_not_take_the_place_of_a_server_that_is_away() {
    let mut cluster = Cluster::start(3, quick()).await;
    let anywhere: SocketAddr = ([127, 0, 0, 1], 0).into();
    let (_, was, node, _) = ChunkServer::start(&cluster, "c1").await.stop().await;
    let leader = cluster.leader().await;
    cluster.stop_node(leader).await;
    let refused = ChunkServer::try_start(&cluster, "c1", anywhere, was.incarnation).await.err().expect("refused");
    assert!(refused.to_string().contains("same data directory"), "{refused}");
    let back = ChunkServer::try_start(&cluster, "c1", was.address, was.incarnation).await.unwrap();
    assert_eq!(back.node, node);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_takes_the_record_of_another_name_only_when_that_is_silent() {
    for (chunk_timeout, is_renamed) in [(Duration::from_secs(3600), false), (Duration::from_secs(1), true)] {
        let mut cluster = Cluster::start(1, ServiceTimings { chunk_timeout, ..patient() }).await;
        let (_, was, node, _) = ChunkServer::start(&cluster, "c1").await.stop().await;
        let other = cluster.client(Role::Chunk, "other");
        let register =
            || other.control(ChunkControlRequest::Register(Registration { name: "other".into(), ..was.clone() }));
        if is_renamed {
            let reply = until("the new name to be accepted", || async { register().await.ok() }).await;
            assert!(matches!(reply, ChunkControlReply::Registered { node: same, .. } if same == node), "{reply:?}");
        } else {
            let refused = register().await.expect_err("c1 may be running").to_string();
            assert!(refused.contains("the address of c1"), "{refused}");
        }
        cluster.stop().await;
    }
}

/// A server that has moved is taken in when its old address has been silent for so long that it counts as lost. It may
/// be an older copy: its partitions are taken from it first, and it is asked for every block.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_moved_is_asked_for_every_block() {
    let (chunk_timeout, chunk_lost) = (Duration::from_secs(3), Duration::from_secs(4));
    let timings = ServiceTimings { chunk_timeout, chunk_lost, ..patient() };
    let (mut cluster, mount, mut servers) = with_three_servers(timings).await;
    let inode = mount.create("f", None).await;
    mount.mutate(commit(inode, 0, block(0), vec![], 1)).await.unwrap();
    let (client, was, node, disk) = servers.remove(0).stop().await;
    let (anywhere, uuid) = (([127, 0, 0, 1], 0).into(), was.disks[0].uuid);
    let moved = until("the server to be taken in", || async {
        ChunkServer::with_disk(&cluster, "c1", anywhere, was.incarnation, uuid).await.ok()
    })
    .await;
    assert_eq!((moved.node, moved.disk), (node, disk), "it is the same server");
    assert_eq!(moved.tasks().await[0].block, block(0));
    // The one at the old address was only cut off. It has the same numbers, and says that it has the block.
    let heartbeat =
        Heartbeat { repaired: vec![(block(0), disk)], ..heartbeat(node, was.incarnation, vec![report_of(disk, 0)]) };
    let answer = client.control(sent_from(was.address, heartbeat)).await;
    assert!(matches!(answer, Ok(ChunkControlReply::Heard { register: true, .. })), "{answer:?}");
    assert_eq!(moved.tasks().await[0].block, block(0), "nothing of that counts");
    cluster.stop().await;
}

/// A confirmation ends the long wait, but only for a server that waits at that address while the old one is silent.
#[tokio::test(flavor = "multi_thread")]
async fn a_move_can_be_confirmed_only_while_the_old_address_is_silent() {
    let (chunk_timeout, chunk_lost) = (Duration::from_secs(1), Duration::from_secs(3600));
    let mut cluster = Cluster::start(1, ServiceTimings { chunk_timeout, chunk_lost, ..patient() }).await;
    let first = ChunkServer::start(&cluster, "c1").await;
    let (admin, address, incarnation) =
        (cluster.client(Role::Admin, "root"), own_address(), first.registration.incarnation);
    let confirm = |address| admin.admin(AdminRequest::ConfirmMove { name: "c1".into(), address });
    let listed = || async {
        match admin.admin(AdminRequest::RefusedServers).await.unwrap() {
            AdminReply::RefusedServers(all) => Vec::from_iter(all.iter().map(|one| (one.address, one.moved_from))),
            other => panic!("{other:?}"),
        }
    };
    assert!(ChunkServer::try_start(&cluster, "c1", address, incarnation).await.is_err());
    assert_eq!(listed().await, [(address, None)]);
    assert!(confirm(address).await.is_err(), "the original is running");

    let (client, was, node, _) = first.stop().await;
    let _moved = listen(&cluster, "c1", address, incarnation).await;
    let register = || client.control(ChunkControlRequest::Register(Registration { address, ..was.clone() }));
    until("the advice to confirm the move", || async {
        register().await.expect_err("not confirmed").to_string().contains("does not respond").then_some(())
    })
    .await;
    assert_eq!(listed().await, [(address, Some(was.address))]);
    assert!(confirm(own_address()).await.is_err(), "nobody waits there");
    for _ in 0..2 {
        confirm(address).await.unwrap();
    }
    assert!(listed().await.is_empty());
    assert!(matches!(register().await, Ok(ChunkControlReply::Registered { node: same, .. }) if same == node));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_may_format_a_new_disk_only_if_it_knows_its_registered_disks() {
    let mut cluster = Cluster::start(1, quick()).await;
    let (client, was, _, _) = ChunkServer::start(&cluster, "c1").await.stop().await;
    let (registered, other) = (was.disks[0].clone(), RegisteredDisk { uuid: DiskUuid(1), capacity_bytes: CAPACITY });
    let request = |disks: &[DiskUuid]| ChunkControlRequest::MayFormat {
        address: was.address,
        known: Some((was.incarnation, disks.to_vec())),
    };
    assert_eq!(client.control(request(&[other.uuid, registered.uuid])).await.unwrap(), ChunkControlReply::Formattable);
    let refusal = client.control(request(&[other.uuid])).await.unwrap_err().to_string();
    assert!(refusal.contains("Mount the disk"), "{refusal}");
    // The disk is lost for good, and the server starts without it.
    let without = Registration { disks: vec![other.clone()], ..was.clone() };
    client.control(ChunkControlRequest::Register(without)).await.unwrap();
    assert_eq!(client.control(request(&[other.uuid])).await.unwrap(), ChunkControlReply::Formattable);
    cluster.stop().await;
}

/// Returns whether the leader knows all replicas, for `status` and for `may-stop` of a server.
async fn is_known(admin: &Client, without: ChunkNodeId) -> [bool; 2] {
    let count = admin.report(typed!(AdminRequest::Redundancy)).await;
    let availability = admin.report(typed!(AdminRequest::Availability { without: vec![without] })).await;
    [count.is_complete, availability.is_complete]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_without_its_last_seal_counts_under_no_leader_until_it_is_checked() {
    let timings = ServiceTimings { chunk_timeout: Duration::from_secs(3600), ..patient() };
    let (mut cluster, mount, servers) = with_three_servers(timings).await;
    let (admin, server, other) = (cluster.client(Role::Admin, "root"), &servers[0], servers[1].node);
    let until_known =
        || until("a complete count", || async { (is_known(&admin, other).await == [true; 2]).then_some(()) });
    // This is the first start after an upgrade.
    let old = server.open_disk(None).await;
    until_known().await;

    server.replicas.is_unlisted.store(true, SeqCst);
    server.open_disk(Some(old)).await;
    until_known().await;
    let inode = mount.create("f", None).await;
    mount.mutate(commit(inode, 0, block(0), vec![], 1)).await.unwrap();
    let newest = server.open_disk(Some(old)).await;
    assert_eq!(is_known(&admin, other).await, [false; 2]);

    cluster.stop_node(0).await;
    cluster.start_node(0).await;
    cluster.leader().await;
    server.open_disk(Some(newest)).await;
    for server in &servers {
        server.report(vec![], vec![], 0).await;
    }
    assert_eq!(is_known(&admin, other).await, [false; 2]);
    server.replicas.is_unlisted.store(false, SeqCst);
    until_known().await;
    assert_eq!(server.tasks().await[0].block, block(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_resumed_from_a_snapshot_must_register_again_under_any_leader() {
    let mut cluster = Cluster::start(1, quick()).await;
    let (client, was, node, disk) = ChunkServer::start(&cluster, "c1").await.stop().await;
    let (address, incarnation, client) = (was.address, was.incarnation, &client);
    let send = |heard: Timestamp| async move {
        let heartbeat = heartbeat(node, incarnation, vec![report_of(disk, 0)]);
        let request = ChunkControlRequest::Heartbeat { address, sync_micros: Vec::new(), heartbeat, heard };
        match client.control(request).await.unwrap() {
            ChunkControlReply::Heard { register, time, .. } => (register, time),
            other => panic!("{other:?}"),
        }
    };
    let (must_register, time) = send(LATEST).await;
    assert!(!must_register && send(time).await.0);
    cluster.stop_node(0).await;
    cluster.start_node(0).await;
    cluster.leader().await;
    assert!(send(Timestamp { seconds: time.seconds - 3600, ..time }).await.0);
    assert!(!send(time).await.0, "the server was there until the earlier leader's last command");
    cluster.stop().await;
}

/// Returns a group whose new leader hears from none of its four chunk servers until the guards are dropped.
async fn after_an_election(chunk_timeout: Duration) -> (Cluster, Vec<ChunkServer>, Vec<OwnedMutexGuard<()>>) {
    let (mut cluster, _, mut servers) = with_three_servers(ServiceTimings { chunk_timeout, ..patient() }).await;
    servers.push(ChunkServer::start(&cluster, "c4").await);
    let silent = futures::future::join_all(servers.iter().map(|server| server.turn.clone().lock_owned())).await;
    cluster.stop_node(0).await;
    cluster.start_node(0).await;
    cluster.leader().await;
    (cluster, servers, silent)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_has_not_reported_to_a_new_leader_counts_as_down_only_after_the_timeout() {
    for (chunk_timeout, is_down) in [(Duration::from_secs(3600), false), (Duration::from_secs(3), true)] {
        let (mut cluster, servers, _silent) = after_an_election(chunk_timeout).await;
        tokio::time::sleep(if is_down { chunk_timeout } else { Duration::ZERO }).await;
        let (admin, names) = (cluster.client(Role::Admin, "admin"), ["c1".to_owned(), "c2".to_owned()]);
        let status = admin.report(typed!(AdminRequest::Status)).await;
        let without = may_stop::chunk_servers(&status, &names);
        assert_eq!(without.len(), 2);
        let without = admin.report(typed!(AdminRequest::Availability { without })).await;
        assert_eq!(Verdict::of(&status, &names, Some(&without), &[]).may_stop, is_down);
        let own = servers[0].client.control(ChunkControlRequest::MayStop).await.unwrap();
        let ChunkControlReply::WithoutSender { availability: Some(own), .. } = own else { panic!("{own:?}") };
        assert_eq!(may_stop::chunk_objections(&own, 3).is_empty(), is_down);
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_waits_for_the_first_reports_to_a_new_leader() {
    let (mut cluster, _servers, silent) = after_an_election(Duration::from_secs(3600)).await;
    let admin = cluster.client(Role::Admin, "admin");
    let drain = AdminRequest::SetWeight { of: vec![Weighed::Server("c1".into())], percent: 0 };
    let (drained, ()) = tokio::join!(admin.admin(drain), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(silent);
    });
    drained.unwrap();
    cluster.stop().await;
}
