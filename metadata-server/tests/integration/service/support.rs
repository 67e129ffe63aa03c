//! Metadata servers for tests: real QUIC with mutual TLS, real Raft, real RocksDB, in this process,
//! each in a folder of its own. Tests that measure time run them in memory and in paused time instead.
//! Waits are bounded and on conditions.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use cairn_meta::namespace;
use cairn_meta::namespace::command::{Action, Outcome};
use cairn_meta::raft::{GroupOptions, MetadataGroup};
use cairn_meta::raft::{NodeIdentity, node_identity};
use cairn_meta::service::in_memory::{Disks, PausedClock, Server, member};
use cairn_meta::service::{MetadataService, ServiceOptions, ServiceTimings};
use cairn_meta::storage::{MemoryEngine, StorageEngine};
use cairn_net::identity::{ClusterAuthority, Identity};
use cairn_net::transport::fake::Routes;
use cairn_net::transport::quic::{QuicServer, QuicServerHandle, QuicTransport};
use cairn_net::transport::{self, PeerIdentity, RequestHandler, Transport, TransportError};
use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::extent::{Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{
    ClusterId, Generation, InodeId, LeaseGeneration, RequestId, SessionEpoch, SessionId, SlotId, TableEpoch,
};
use cairn_proto::name::Name;
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, MetadataMember};
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};
use cairn_proto::protocol::joining::JoiningRequest;
use cairn_proto::protocol::metadata::{
    AttributeChanges, Attributes, ChangeEffects, Covered, LeaseGrant, MetadataReply, MetadataRequest, Mutation,
    MutationResult, NewNode, OpenMode, Query, QueryResult, SessionEvent, Stamp,
};
use cairn_proto::protocol::status_report::Details;
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::protocol::{FsError, Role, Service, ServiceError};
use cairn_proto::typed;
use cairn_runtime::boxed;
use cairn_runtime::telemetry::AuditLog;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::addresses::own_address;
use crate::slow_machine::{self, LIMIT, tuning};

pub(crate) struct Node {
    group: Arc<MetadataGroup>,
    service: Arc<MetadataService>,
    /// None in paused time.
    quic: Option<(QuicServerHandle, Arc<QuicTransport>)>,
}

/// The network and the clock of servers in paused time.
#[derive(Default)]
struct World {
    routes: Arc<Routes>,
    clock: Arc<PausedClock>,
    first: Option<Change>,
    /// The storage of each server's last run.
    disks: BTreeMap<usize, (Disks, Arc<MemoryEngine>)>,
}

/// Makes the first server differ from the others.
type Change = Box<dyn Fn(&mut GroupOptions) + Send + Sync>;

/// A metadata group and its authority.
pub(crate) struct Cluster {
    folder: tempfile::TempDir,
    authority: ClusterAuthority,
    pub(crate) members: Vec<MetadataMember>,
    nodes: Vec<Option<Node>>,
    timings: ServiceTimings,
    /// None in real time.
    world: Option<World>,
}

/// Intervals that fit a test.
pub(crate) fn quick() -> ServiceTimings {
    ServiceTimings {
        lease_timeout: Duration::from_secs(10),
        first_table_grace: Duration::from_millis(300),
        table_spread: Duration::from_millis(300),
        repair_retry: Duration::from_millis(300),
        ..ServiceTimings::default()
    }
}

impl Cluster {
    pub(crate) async fn start(members: u64, timings: ServiceTimings) -> Self {
        Self::start_in(None, members, timings).await
    }

    /// Starts a group for a test with paused time. Only [`Self::restart_after`] can start a node again.
    pub(crate) async fn start_paused(members: u64, timings: ServiceTimings) -> Self {
        Self::start_in(Some(World::default()), members, timings).await
    }

    /// Starts a group of three in paused time, and makes the first server the leader after this change of its options.
    pub(crate) async fn led_by_first(change: impl Fn(&mut GroupOptions) + Send + Sync + 'static) -> Self {
        let world = World { first: Some(Box::new(change)), ..World::default() };
        let cluster = Self::start_in(Some(world), 3, quick()).await;
        let groups = || cluster.nodes.iter().flatten().map(|node| &node.group);
        until("the first server to lead", || async {
            let leader = groups().position(|group| group.leadership().borrow().is_some())?;
            if leader > 0 {
                // The next round repeats a transfer that has failed.
                drop(groups().nth(leader)?.hand_over(Some(cluster.members[0].node)).await);
            }
            (leader == 0).then_some(())
        })
        .await;
        cluster
    }

    /// Starts a group in paused time, with a renewed mount for each name.
    pub(crate) async fn with_mounts<const N: usize>(
        members: u64,
        timings: ServiceTimings,
        names: [&str; N],
    ) -> (Self, [Arc<Mount>; N]) {
        let (cluster, mut mounts) = (Self::start_paused(members, timings).await, Vec::new());
        for name in names {
            mounts.push(cluster.renewed_mount(name).await);
        }
        (cluster, std::array::from_fn(|index| mounts[index].clone()))
    }

    #[boxed]
    async fn start_in(world: Option<World>, members: u64, timings: ServiceTimings) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let members = Vec::from_iter((1..=members).map(|number| member(number, own_address())));
        let mut cluster =
            Self { folder, authority, nodes: members.iter().map(|_| None).collect(), members, timings, world };
        for member in &cluster.members {
            let identity = NodeIdentity { cluster: cluster.id(), node: member.node, incarnation: member.incarnation };
            node_identity::format(&cluster.data(&member.name), &identity, &cluster.members).unwrap();
        }
        for index in 0..cluster.members.len() {
            cluster.start_node(index).await;
        }
        // A member that starts late is admitted only while it can reach both others.
        if cluster.world.is_none() {
            let have_joined = || cluster.nodes.iter().flatten().all(|node| node.group.status().applied_index > 0);
            until("every member to join", || async { have_joined().then_some(()) }).await;
        }
        cluster
    }

    pub(crate) fn id(&self) -> ClusterId {
        self.authority.cluster()
    }

    fn data(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn identity(&self, role: Role, name: &str) -> Identity {
        let files = self.authority.issue_into(&self.folder.path().join("pki"), role, name).unwrap();
        Identity::load(&files).unwrap()
    }

    #[boxed]
    pub(crate) async fn start_node(&mut self, index: usize) {
        let member = self.members[index].clone();
        let data = self.data(&member.name);
        let (_, initial_members) = node_identity::load(&data).unwrap();
        let (cluster, address, name) = (self.id(), member.address, member.name.clone());
        let group_options = |transport: Arc<dyn Transport>, clock: Arc<dyn Clock>, timings| GroupOptions {
            data,
            cluster,
            member,
            initial_members,
            servers: Vec::new(),
            transport,
            clock,
            logic: Arc::new(namespace::apply),
            timings,
        };
        let options = ServiceOptions {
            cluster,
            partitions: 64,
            replicas: 3,
            trash_keep_s: Some(0),
            timings: self.timings.clone(),
        };
        if let Some(world) = &mut self.world {
            let peer = PeerIdentity { cluster, role: Role::Metadata, name };
            let mut group =
                group_options(world.routes.link(Some(address), peer), world.clock.clone(), Default::default());
            if let Some(change) = world.first.as_ref().filter(|_| index == 0) {
                change(&mut group);
            }
            let state = Arc::new(MemoryEngine::default());
            let disks = world.disks.entry(index).or_insert((Disks::with_state(state.clone()), state)).0.clone();
            let Server { group, service } = disks.start(group, options).await.unwrap();
            world.routes.connect(address, service.clone());
            self.nodes[index] = Some(Node { group, service, quic: None });
            return;
        }
        let identity = self.identity(Role::Metadata, &name);
        let transport = Arc::new(QuicTransport::with_tuning(&identity, tuning()).unwrap());
        let clock = Arc::new(SystemClock);
        let group = MetadataGroup::start(group_options(transport.clone(), clock.clone(), slow_machine::timings()))
            .await
            .unwrap();
        let service = MetadataService::start(group.clone(), transport.clone(), clock, options);
        service.report_certificates(identity.known());
        // The last life's socket closes when its peers have heard of the end.
        let begun = Instant::now();
        let endpoint = loop {
            match QuicServer::serve_with(address, &identity, service.clone(), tuning()) {
                Err(_) if begun.elapsed() < LIMIT => tokio::time::sleep(Duration::from_millis(20)).await,
                served => break served.unwrap(),
            }
        };
        self.nodes[index] = Some(Node { group, service, quic: Some((endpoint, transport)) });
    }

    /// Stops all nodes. Every test in real time ends so: RocksDB's threads must not outlive `main`.
    pub(crate) async fn stop(&mut self) {
        for index in 0..self.nodes.len() {
            self.stop_node(index).await;
        }
    }

    /// Stops a node, if it runs; its data stays.
    #[boxed]
    pub(crate) async fn stop_node(&mut self, index: usize) {
        let Some(node) = self.nodes[index].take() else { return };
        node.service.shutdown().await;
        if let Some(world) = &self.world {
            world.routes.disconnect(self.address(index));
        }
        if let Some((endpoint, transport)) = node.quic {
            endpoint.shutdown(Duration::from_millis(100)).await;
            node.group.shutdown().await;
            transport.close();
        }
    }

    /// Stops the only server of a test with paused time cleanly, and starts it with the clock this many seconds later.
    #[boxed]
    pub(crate) async fn restart_after(&mut self, seconds: i64) {
        let group = self.nodes[0].as_ref().unwrap().group.clone();
        let (disks, state) = self.world.as_ref().unwrap().disks[&0].clone();
        self.stop_node(0).await;
        group.shutdown().await;
        disks.log.detach();
        // Paused time advances only when every task is idle, so the old group does nothing after this.
        tokio::time::sleep(Duration::from_millis(1)).await;
        state.flush().unwrap();
        disks.log.restart();
        self.step_clocks(seconds);
        self.start_node(0).await;
    }

    /// Moves the wall clocks of all servers, in a test with paused time.
    pub(crate) fn step_clocks(&self, seconds: i64) {
        self.world.as_ref().unwrap().clock.step(seconds);
    }

    /// The node that leads and answers.
    pub(crate) async fn leader(&self) -> usize {
        let leading = || {
            let leads = |node: &Option<Node>| node.as_ref().is_some_and(|node| node.service.is_leading());
            self.nodes.iter().position(leads)
        };
        until("a leader", || async { leading() }).await
    }

    /// Returns the index of the last log entry that the leader has applied.
    pub(crate) async fn applied(&self) -> u64 {
        let leader = self.leader().await;
        self.nodes[leader].as_ref().unwrap().group.status().applied_index
    }

    /// Puts a command into the leader's log, without the service.
    pub(crate) async fn propose(&self, action: Action) -> Outcome {
        let leader = self.leader().await;
        self.nodes[leader].as_ref().unwrap().group.propose(RequestId::NONE, action).await.unwrap()
    }

    pub(crate) fn audit_to(&self, index: usize, log: AuditLog) {
        self.nodes[index].as_ref().unwrap().service.audit_to(log);
    }

    /// Adds a server to the network of a test with paused time.
    pub(crate) fn serve(&self, address: SocketAddr, handler: Arc<dyn RequestHandler>) {
        self.world.as_ref().expect("the cluster runs in paused time").routes.connect(address, handler);
    }

    /// Cuts the followers off for a time, in a test with paused time.
    pub(crate) async fn lose_quorum_for(&self, outage: Duration) {
        let (world, leader) = (self.world.as_ref().unwrap(), self.leader().await);
        let followers = (0..self.members.len()).filter(|index| *index != leader).map(|index| self.address(index));
        let cut: Vec<_> = followers.map(|address| (address, world.routes.disconnect(address).unwrap())).collect();
        tokio::time::sleep(outage).await;
        cut.into_iter().for_each(|(address, handler)| world.routes.connect(address, handler));
    }

    pub(crate) fn address(&self, index: usize) -> SocketAddr {
        self.members[index].address
    }

    /// A client with a certificate of its own.
    pub(crate) fn client(&self, role: Role, name: &str) -> Client {
        let peer = PeerIdentity { cluster: self.id(), role, name: name.into() };
        let transport: Arc<dyn Transport> = match &self.world {
            Some(world) => world.routes.link(None, peer),
            None => Arc::new(QuicTransport::with_tuning(&self.identity(role, name), tuning()).unwrap()),
        };
        let servers = self.members.iter().map(|member| member.address).collect();
        Client { transport, servers }
    }

    /// A mount with an open session.
    #[boxed]
    pub(crate) async fn mount(&self, name: &str) -> Mount {
        let client = self.client(Role::Mount, name);
        let (session, epoch, ..) = client.get(typed!(MetadataRequest::OpenSession { client: name.into() })).await;
        Mount { client, session, epoch, sequences: Default::default(), generation: AtomicU64::new(0) }
    }

    /// Returns a mount that has adopted the leader's lease epoch. It sends no further keep-alives automatically.
    pub(crate) async fn renewed_mount(&self, name: &str) -> Arc<Mount> {
        let mount = Arc::new(self.mount(name).await);
        until("a renewal", || async { mount.keep_alive().await.unwrap().then_some(()) }).await;
        mount
    }
}

/// Waits for a condition; panics with `what` when it does not come.
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(what: &str, condition: impl Fn() -> F) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = condition().await {
            return found;
        }
        assert!(start.elapsed() < LIMIT, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Sends requests; follows the leader.
#[derive(Clone)]
pub(crate) struct Client {
    transport: Arc<dyn Transport>,
    servers: Vec<SocketAddr>,
}

impl Client {
    /// One request to one server.
    pub(crate) async fn ask<Q: Serialize + Sync, R: DeserializeOwned>(
        &self,
        address: SocketAddr,
        service: Service,
        message: &Q,
    ) -> Result<R, ServiceError> {
        self.ask_as(RequestId::random(), address, service, message).await
    }

    async fn ask_as<Q: Serialize + Sync, R: DeserializeOwned>(
        &self,
        request: RequestId,
        address: SocketAddr,
        service: Service,
        message: &Q,
    ) -> Result<R, ServiceError> {
        match transport::request(&*self.transport, address, service, request, LIMIT, message, vec![]).await {
            Ok((reply, _)) => Ok(reply),
            Err(TransportError::Refused { error, .. }) => Err(error),
            Err(other) => Err(ServiceError::Unavailable { reason: other.to_string() }),
        }
    }

    /// One request to whoever leads.
    async fn ask_leader<Q: Serialize + Sync, R: DeserializeOwned>(
        &self,
        request: RequestId,
        service: Service,
        message: &Q,
    ) -> Result<R, ServiceError> {
        let start = Instant::now();
        loop {
            for server in &self.servers {
                match self.ask_as(request, *server, service, message).await {
                    Err(ServiceError::NotLeader { .. } | ServiceError::Unavailable { .. }) => {}
                    answer => return answer,
                }
            }
            assert!(start.elapsed() < LIMIT, "nobody leads");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Repeats a request while the leader responds with `Busy`.
    #[boxed]
    pub(crate) async fn metadata(&self, message: MetadataRequest) -> Result<MetadataReply, ServiceError> {
        let (request, start) = (RequestId::random(), Instant::now());
        loop {
            match self.attempt(request, &message).await {
                Ok(MetadataReply::Busy) => tokio::time::sleep(Duration::from_millis(20)).await,
                reply => return reply,
            }
            assert!(start.elapsed() < LIMIT, "the leader stays busy");
        }
    }

    #[boxed]
    pub(crate) async fn attempt(
        &self,
        request: RequestId,
        message: &MetadataRequest,
    ) -> Result<MetadataReply, ServiceError> {
        self.ask_leader(request, Service::Metadata, message).await
    }

    #[boxed]
    pub(crate) async fn control(&self, message: ChunkControlRequest) -> Result<ChunkControlReply, ServiceError> {
        self.ask_leader(RequestId::random(), Service::ChunkControl, &message).await
    }

    #[boxed]
    pub(crate) async fn admin(&self, message: AdminRequest) -> Result<AdminReply, ServiceError> {
        self.ask_leader(RequestId::random(), Service::Admin, &message).await
    }

    /// Sends an administrator's request that must succeed.
    pub(crate) async fn report<T>(&self, request: Typed<AdminRequest, T>) -> T {
        request.expected.of(self.admin(request.message).await.unwrap()).unwrap()
    }

    /// Returns the details of the status.
    pub(crate) async fn details(&self) -> Details {
        self.report(typed!(AdminRequest::Report { part_timeout_ms: 5000 })).await.1
    }

    /// Sends an administrator's request to the only server, once and with the timeout of a slow command.
    pub(crate) async fn command(&self, message: &AdminRequest) -> Result<AdminReply, TransportError> {
        let (request, timeout) = (RequestId::random(), Duration::from_secs(120));
        let sent =
            transport::request(&*self.transport, self.servers[0], Service::Admin, request, timeout, message, vec![]);
        sent.await.map(|(reply, _)| reply)
    }

    /// Sends a request about the access list that must succeed.
    pub(crate) async fn follow<T>(&self, request: Typed<JoiningRequest, T>) -> T {
        let reply = self.ask_leader(RequestId::random(), Service::Joining, &request.message).await;
        request.expected.of(reply.unwrap()).unwrap()
    }

    /// Sends a mount's request that must succeed.
    pub(crate) async fn get<T>(&self, request: Typed<MetadataRequest, T>) -> T {
        request.expected.of(self.metadata(request.message).await.unwrap()).unwrap()
    }
}

/// A task that ends with this.
pub(crate) struct Background(tokio::task::JoinHandle<()>);

impl Background {
    /// Runs until this is dropped.
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(cairn_runtime::task::spawn(work))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A session, without the background tasks of a real mount.
pub(crate) struct Mount {
    pub(crate) client: Client,
    pub(crate) session: SessionId,
    pub(crate) epoch: SessionEpoch,
    sequences: parking_lot::Mutex<BTreeMap<u16, u64>>,
    /// What the last keep-alive told.
    generation: AtomicU64,
}

impl Mount {
    pub(crate) fn stamp(&self) -> Stamp {
        self.stamp_in(0)
    }

    /// Changes that overlap need slots of their own.
    fn stamp_in(&self, slot: u16) -> Stamp {
        let mut sequences = self.sequences.lock();
        let sequence = sequences.entry(slot).or_default();
        *sequence += 1;
        Stamp { session: self.session, epoch: self.epoch, slot: SlotId(slot), sequence: *sequence }
    }

    pub(crate) fn change(&self, mutation: Mutation) -> MetadataRequest {
        stamped(self.stamp(), mutation, &[])
    }

    pub(crate) async fn mutate(&self, mutation: Mutation) -> Result<MutationResult, FsError> {
        self.mutate_in(0, mutation).await.0
    }

    /// A change in a slot of its own, with what it did.
    #[boxed]
    pub(crate) async fn mutate_in(
        &self,
        slot: u16,
        mutation: Mutation,
    ) -> (Result<MutationResult, FsError>, ChangeEffects) {
        let stamp = self.stamp_in(slot);
        let mut inodes = Vec::new();
        loop {
            match self.client.metadata(stamped(stamp, mutation.clone(), &inodes)).await.unwrap() {
                MetadataReply::Mutated { result, effects } => return (result, effects),
                MetadataReply::NotCovered { inodes: more } => inodes.extend(more),
                other => panic!("{other:?}"),
            }
        }
    }

    pub(crate) async fn query(&self, query: Query) -> Result<QueryResult, FsError> {
        match self.try_query(query).await.unwrap() {
            MetadataReply::Answered { answer, .. } => answer,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn try_query(&self, query: Query) -> Result<MetadataReply, ServiceError> {
        self.client.metadata(MetadataRequest::Query { session: self.session, query, lease: false }).await
    }

    /// A read with leases.
    pub(crate) async fn lease(&self, query: Query) -> (Result<QueryResult, FsError>, Option<LeaseGrant>) {
        let message = MetadataRequest::Query { session: self.session, query, lease: true };
        match self.client.metadata(message).await.unwrap() {
            MetadataReply::Answered { answer, grant, .. } => (answer, grant),
            other => panic!("{other:?}"),
        }
    }

    /// The generation that this mount has.
    pub(crate) fn generation(&self) -> LeaseGeneration {
        LeaseGeneration(self.generation.load(SeqCst))
    }

    /// Sends a keep-alive; whether it has renewed the leases. Else the mount has the new generation now.
    pub(crate) async fn keep_alive(&self) -> Result<bool, ServiceError> {
        Ok(self.renew(ReserveReport::default()).await?.is_some())
    }

    /// Sends a keep-alive. If it has renewed the leases, returns the milliseconds for which exclusive leases are valid.
    pub(crate) async fn renew(&self, reserve: ReserveReport) -> Result<Option<u32>, ServiceError> {
        let leases = self.generation();
        let message = MetadataRequest::KeepAlive { session: self.session, epoch: self.epoch, leases, reserve };
        match self.client.metadata(message).await? {
            MetadataReply::KeptAlive { leases: told, exclusive_lease_ms, .. } => {
                self.generation.store(told.0, SeqCst);
                Ok((told == leases).then_some(exclusive_lease_ms))
            }
            other => panic!("{other:?}"),
        }
    }

    /// Resumes the session, and returns it in its next epoch.
    pub(crate) async fn resume(&self) -> Result<Arc<Mount>, ServiceError> {
        let message = MetadataRequest::ResumeSession { session: self.session, epoch: self.epoch };
        let MetadataReply::Resumed(resumed) = self.client.metadata(message).await? else { panic!() };
        let sequences = parking_lot::Mutex::new((0..).zip(resumed.sequences).collect());
        let (client, session, epoch) = (self.client.clone(), self.session, resumed.epoch);
        Ok(Arc::new(Mount { client, session, epoch, sequences, generation: AtomicU64::new(0) }))
    }

    /// Waits for recalls: inode, ticket, exclusive, last name.
    pub(crate) async fn recalls(&self) -> Vec<(InodeId, u64, bool, bool)> {
        loop {
            let events = self.events().await;
            let recalls = Vec::from_iter(events.iter().filter_map(|event| match *event {
                SessionEvent::Recall(ref recall) => {
                    Some((recall.inode, recall.ticket, recall.exclusive, recall.last_name))
                }
                SessionEvent::ReleaseCheck(inode, ticket) => Some((inode, ticket, false, false)),
                SessionEvent::Wake(_) | SessionEvent::MeasureLoad => None,
            }));
            if events.is_empty() || !recalls.is_empty() {
                return recalls;
            }
        }
    }

    /// Polls once for events of any kind.
    pub(crate) async fn events(&self) -> Vec<SessionEvent> {
        self.client.get(typed!(MetadataRequest::PollEvents { session: self.session, wait_ms: 5000 })).await
    }

    pub(crate) async fn recall_done(&self, ticket: u64, open: bool) {
        let message = MetadataRequest::RecallsDone { session: self.session, recalls: vec![(ticket, open)] };
        assert_eq!(self.client.metadata(message).await, Ok(MetadataReply::Done));
    }

    /// Keeps the session and its leases alive until the answer is dropped.
    pub(crate) fn beat(self: &Arc<Self>) -> Background {
        let mount = self.clone();
        Background(cairn_runtime::task::spawn(async move {
            while mount.keep_alive().await.is_ok() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }))
    }

    /// Does at once what every recall asks for, and says that files are open or not.
    pub(crate) fn obey(self: &Arc<Self>, open: bool) -> Background {
        let mount = self.clone();
        Background(cairn_runtime::task::spawn(async move {
            loop {
                for (inode, ticket, exclusive, _) in mount.recalls().await {
                    if exclusive {
                        let given_up = Mutation::GiveUpExclusive { inodes: vec![inode] };
                        mount.mutate_in(99, given_up).await.0.unwrap();
                    }
                    mount.recall_done(ticket, open).await;
                }
            }
        }))
    }

    pub(crate) async fn create(&self, file: &str, open: Option<OpenMode>) -> InodeId {
        match self.mutate(create(file, open)).await.unwrap() {
            MutationResult::Node { attributes, created: true, .. } => attributes.inode,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn attributes(&self, inode: InodeId) -> Attributes {
        let query = typed!(Query::Attributes { inode });
        query.expected.of(self.query(query.message).await.unwrap()).unwrap()
    }

    pub(crate) async fn size(&self, inode: InodeId) -> u64 {
        self.attributes(inode).await.size
    }

    /// Asks for the exclusive lease, and returns whether it was granted.
    pub(crate) async fn acquires(&self, inode: InodeId) -> bool {
        match self.mutate(Mutation::AcquireExclusive { inode }).await.unwrap() {
            MutationResult::Opened { exclusive, .. } => exclusive,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).unwrap()
}

pub(crate) fn create(file: &str, open: Option<OpenMode>) -> Mutation {
    Mutation::Create {
        parent: InodeId::ROOT,
        name: name(file),
        node: NewNode::File,
        mode: 0o644,
        umask: 0,
        uid: 0,
        gid: 0,
        exclusive: true,
        open,
        exclusive_lease: open == Some(OpenMode::Write),
    }
}

/// A commit of a whole small file.
pub(crate) fn write(inode: InodeId, text: &'static [u8]) -> Mutation {
    commit_inline(inode, &[0], text, text.len() as u64)
}

/// A commit of the same bytes at each of these offsets.
pub(crate) fn commit_inline(inode: InodeId, offsets: &[u64], text: &'static [u8], minimum_size: u64) -> Mutation {
    let extent = |offset| Extent { offset, length: text.len() as u64, content: ExtentContent::Inline(text.into()) };
    let extents =
        offsets.iter().map(|at| NewExtent { extent: extent(*at), missed: vec![], table: TableEpoch(0) }).collect();
    let (generations, append) = (vec![Generation(1); offsets.len()], false);
    Mutation::CommitStored { inode, extents, generations, append, minimum_size, mtime: None, clear_suid_sgid: true }
}

/// Returns the request for a change. The sender has set the `covered` inodes aside, and no application has them open.
pub(crate) fn stamped(stamp: Stamp, mutation: Mutation, covered: &[InodeId]) -> MetadataRequest {
    let covered = covered.iter().map(|inode| Covered { inode: *inode, open: false }).collect();
    MetadataRequest::Mutate { user: None, stamp, mutation, covered, taken_for: Vec::new() }
}

pub(crate) fn chmod(inode: InodeId, mode: u32) -> Mutation {
    Mutation::SetAttributes { inode, changes: AttributeChanges { mode: Some(mode), ..Default::default() } }
}

pub(crate) fn lookup(file: &str) -> Query {
    Query::Lookup { parent: InodeId::ROOT, name: name(file) }
}
