//! A metadata group in one process: real transport over loopback, real logs and engines in a
//! temporary folder, and a tiny state machine (a map from session names to their numbers).

use std::collections::HashSet;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::raft::wire::{Envelope, RaftRequest};
use cairn_meta::raft::{GroupError, GroupOptions, GroupTimings, MetadataGroup, RaftService};
use cairn_meta::service::in_memory::{member, tell_time};
use cairn_meta::storage::{ReadView, StorageError, Transaction};
use cairn_net::identity::{ClusterAuthority, Identity};
use cairn_net::transport::fake::{self, FakeTransport};
use cairn_net::transport::quic::{QuicServer, QuicServerHandle, QuicTransport};
use cairn_net::transport::{Answer, Call, Incoming, PeerIdentity, RequestHandler, Transport, TransportError};
use cairn_proto::clock::{Clock, SystemClock, Timestamp};
use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId, RequestId, SessionEpoch, SessionId};
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::{Role, Service, ServiceError};
use cairn_runtime::boxed;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::addresses::own_address;
use crate::slow_machine::{LIMIT, tuning};

/// Counts sessions at key [1, 0]; a session's name is at [1, 1, name] with number and time.
pub(crate) fn logic(tx: &mut Transaction<'_>, command: &Command) -> Result<Outcome, StorageError> {
    let Action::OpenSession { client, .. } = &command.action else { return Ok(Outcome::Done) };
    let count = tx.get(&[1, 0])?.map_or(0, |count| u64::from_be_bytes(count[..8].try_into().unwrap())) + 1;
    tx.put(vec![1, 0], count.to_be_bytes().to_vec());
    let mut value = count.to_be_bytes().to_vec();
    value.extend(command.time.seconds.to_be_bytes());
    value.extend(command.time.nanos.to_be_bytes());
    tx.put([&[1, 1], client.as_bytes()].concat(), value);
    Ok(Outcome::Session { session: SessionId(count), epoch: SessionEpoch(1) })
}

/// Decides the fate of a Raft request to an address. `None` delays the request, and the filter is asked again later.
pub(crate) type Filter = Box<dyn FnMut(SocketAddr, &RaftRequest) -> Option<Result<(), TransportError>> + Send>;

/// What the network does to the requests between the servers.
#[derive(Default)]
pub(crate) struct Faults {
    /// Pairs of addresses that cannot reach each other.
    cuts: Mutex<HashSet<(SocketAddr, SocketAddr)>>,
    /// The time that is added to each request.
    pub delay: Mutex<Duration>,
    pub filter: Mutex<Option<Filter>>,
}

impl Faults {
    async fn call(
        self: Arc<Self>,
        inner: Arc<QuicTransport>,
        own: SocketAddr,
        to: SocketAddr,
        call: Call,
    ) -> fake::Outcome {
        if self.cuts.lock().contains(&(own, to)) {
            return Err(fake::unreachable(to));
        }
        let (delay, timeout) = (*self.delay.lock(), call.timeout);
        if !delay.is_zero() {
            tokio::time::sleep(delay.min(timeout)).await;
        }
        if delay >= timeout {
            return Err(fake::no_answer(to));
        }
        if call.service == Service::Raft {
            let Envelope { request, .. } = fake::message(&call);
            let decide = || self.filter.lock().as_mut().map_or(Some(Ok(())), |filter| filter(to, &request));
            within("the filter to decide", decide).await?;
        }
        let answer = inner.call(to, call).await;
        if self.cuts.lock().contains(&(to, own)) { Err(fake::no_answer(to)) } else { answer }
    }
}

/// Serves a member without a metadata service: its Raft requests, and the comparison of clocks.
pub(crate) struct RaftOnly {
    raft: RaftService,
    group: Weak<MetadataGroup>,
    clock: Arc<dyn Clock>,
}

impl RaftOnly {
    pub(crate) fn new(group: &Arc<MetadataGroup>, clock: Arc<dyn Clock>) -> Self {
        Self { raft: RaftService::new(group.clone()), group: Arc::downgrade(group), clock }
    }
}

#[async_trait]
impl RequestHandler for RaftOnly {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let time = self.group.upgrade().and_then(|group| tell_time(&group, &*self.clock, &incoming));
        match time {
            Some(answer) => answer,
            None => self.raft.handle(peer, incoming).await,
        }
    }
}

#[derive(Default)]
struct Slot(OnceLock<RaftOnly>);

#[async_trait]
impl RequestHandler for Slot {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        match self.0.get() {
            Some(service) => service.handle(peer, incoming).await,
            None => Err(ServiceError::Unavailable { reason: "starting".into() }),
        }
    }
}

/// The machine's clock, set back by some seconds.
#[derive(Default)]
pub(crate) struct TestClock(pub AtomicI64);

impl Clock for TestClock {
    fn wall(&self) -> Timestamp {
        let now = SystemClock.wall();
        Timestamp { seconds: now.seconds - self.0.load(Ordering::Relaxed), ..now }
    }
    fn monotonic(&self) -> Duration {
        SystemClock.monotonic()
    }
}

pub(crate) struct Node {
    pub member: MetadataMember,
    pub data: PathBuf,
    pub group: Arc<MetadataGroup>,
    server: QuicServerHandle,
}

pub(crate) struct Cluster {
    pub folder: TempDir,
    pub cluster: ClusterId,
    pub timings: GroupTimings,
    pub faults: Arc<Faults>,
    pub clock: Arc<TestClock>,
    /// The member that applies no command for now.
    pub stalled: Arc<Mutex<Option<MetadataNodeId>>>,
    authority: ClusterAuthority,
    pub members: Vec<MetadataMember>,
    pub nodes: Vec<Option<Node>>,
}

impl Cluster {
    /// Starts `count` servers that form a group.
    #[boxed]
    pub(crate) async fn start(count: u64, timings: GroupTimings) -> Self {
        let mut this = Self::prepare(count, timings);
        for index in 0..count as usize {
            this.restart(index, this.data(index)).await;
        }
        // A member that starts late is admitted only while it can reach both others.
        let have_joined = || this.running().all(|index| this.group(index).status().applied_index > 0);
        within("every member to join", || have_joined().then_some(())).await;
        this
    }

    /// A group of `count` members; none runs.
    pub(crate) fn prepare(count: u64, timings: GroupTimings) -> Self {
        let _ = std::env::var("CAIRN_LOG").map(|_| cairn_runtime::telemetry::init("test", "raft"));
        let cluster = ClusterId::random();
        let mut this = Self {
            folder: tempfile::tempdir().unwrap(),
            cluster,
            timings,
            faults: Arc::default(),
            clock: Arc::default(),
            stalled: Arc::default(),
            authority: ClusterAuthority::generate(cluster).unwrap(),
            members: Vec::new(),
            nodes: Vec::new(),
        };
        for node in 1..=count {
            let member = this.new_member(node);
            this.members.push(member);
        }
        this.nodes.resize_with(count as usize, || None);
        this
    }

    /// The first data folder of a member.
    pub(crate) fn data(&self, index: usize) -> PathBuf {
        self.folder.path().join(&self.members[index].name)
    }

    pub(crate) fn new_member(&self, node: u64) -> MetadataMember {
        MetadataMember { incarnation: Incarnation::random(), ..member(node, own_address()) }
    }

    pub(crate) fn identity(&self, name: &str) -> Identity {
        let folder = self.folder.path().join("pki");
        Identity::load(&self.authority.issue_into(&folder, Role::Metadata, name).unwrap()).unwrap()
    }

    #[boxed]
    pub(crate) async fn start_node(&self, member: MetadataMember, data: PathBuf, initial: Vec<MetadataMember>) -> Node {
        let identity = self.identity(&member.name);
        let slot = Arc::new(Slot::default());
        // The last life's socket closes when its peers have heard of the end.
        let serve = || QuicServer::serve_with(member.address, &identity, slot.clone(), tuning()).ok();
        let server = within("the address to be free", serve).await;
        let inner = Arc::new(QuicTransport::with_tuning(&identity, tuning()).unwrap());
        let (faults, own) = (self.faults.clone(), member.address);
        let transport = FakeTransport::unrecorded(move |to, call| faults.clone().call(inner.clone(), own, to, call));
        let options = self.options(member.clone(), data.clone(), initial, transport);
        let group = MetadataGroup::start(options).await.unwrap();
        let _ = slot.0.set(RaftOnly::new(&group, self.clock.clone()));
        Node { member, data, group, server }
    }

    /// Starts an empty server that is not yet a member of the group.
    pub(crate) async fn add_node(&mut self, number: u64) -> MetadataMember {
        let new = self.new_member(number);
        let node = self.start_node(new.clone(), self.folder.path().join(&new.name), Vec::new()).await;
        self.members.push(new.clone());
        self.nodes.push(Some(node));
        new
    }

    fn options(
        &self,
        member: MetadataMember,
        data: PathBuf,
        initial_members: Vec<MetadataMember>,
        transport: Arc<dyn Transport>,
    ) -> GroupOptions {
        let (stalled, node) = (self.stalled.clone(), member.node);
        let logic = move |tx: &mut Transaction<'_>, command: &Command| {
            let begun = Instant::now();
            while *stalled.lock() == Some(node) && begun.elapsed() < LIMIT {
                std::thread::sleep(Duration::from_millis(10));
            }
            logic(tx, command)
        };
        GroupOptions {
            data,
            cluster: self.cluster,
            member,
            initial_members,
            servers: self.members.iter().map(|member| member.address).collect(),
            transport,
            clock: self.clock.clone(),
            logic: Arc::new(logic),
            timings: self.timings.clone(),
        }
    }

    /// Starts a group without serving it.
    #[boxed]
    pub(crate) async fn try_start(
        &self,
        member: MetadataMember,
        data: PathBuf,
    ) -> Result<Arc<MetadataGroup>, GroupError> {
        let transport = QuicTransport::with_tuning(&self.identity(&member.name), tuning()).unwrap();
        let members = self.members.clone();
        MetadataGroup::start(self.options(member, data, members, Arc::new(transport))).await
    }

    pub(crate) fn group(&self, index: usize) -> &Arc<MetadataGroup> {
        &self.nodes[index].as_ref().expect("the node runs").group
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].is_some())
    }

    /// Stops cleanly.
    #[boxed]
    pub(crate) async fn stop(&mut self, index: usize) -> PathBuf {
        let node = self.nodes[index].take().expect("the node runs");
        node.group.shutdown().await;
        node.server.shutdown(Duration::from_millis(100)).await;
        let data = node.data.clone();
        assert_eq!(Arc::strong_count(&node.group), 1, "nobody holds the group");
        data
    }

    /// Ends it as a crash would: what its folder holds at that moment is what a new process finds.
    #[boxed]
    pub(crate) async fn crash(&mut self, index: usize) -> PathBuf {
        self.isolate(index, true);
        let node = self.nodes[index].as_ref().expect("the node runs");
        let copy = node.data.with_file_name(format!("{}-{}", node.member.name, RequestId::random().0));
        // A crash leaves the files of one moment, and RocksDB replaces files in the background.
        within("a moment in which no file changes", || {
            let _ = std::fs::remove_dir_all(&copy);
            let copied = list_files(&node.data, Some(&copy)).ok()?;
            (list_files(&node.data, None).ok()? == copied).then_some(())
        })
        .await;
        self.stop(index).await;
        self.isolate(index, false);
        copy
    }

    pub(crate) async fn restart(&mut self, index: usize, data: PathBuf) {
        let (member, members) = (self.members[index].clone(), self.members.clone());
        self.nodes[index] = Some(self.start_node(member, data, members).await);
    }

    /// Cuts a server off from all others, or reconnects it.
    pub(crate) fn isolate(&self, index: usize, cut: bool) {
        let own = self.members[index].address;
        let mut cuts = self.faults.cuts.lock();
        for other in self.members.iter().filter(|member| member.address != own) {
            for pair in [(own, other.address), (other.address, own)] {
                if cut {
                    cuts.insert(pair)
                } else {
                    cuts.remove(&pair)
                };
            }
        }
    }

    /// Waits for a leader among the running servers but those given.
    pub(crate) async fn leader_but(&self, not: &[usize]) -> usize {
        let candidates: Vec<usize> = self.running().filter(|index| !not.contains(index)).collect();
        within("a leader", || {
            candidates.iter().copied().find(|index| self.group(*index).leadership().borrow().is_some())
        })
        .await
    }

    pub(crate) async fn leader(&self) -> usize {
        self.leader_but(&[]).await
    }

    /// Waits until every key of all running servers is as on `index`. (How far a server has applied is
    /// told a moment later than its state shows it, so that is nothing to wait for.)
    #[boxed]
    pub(crate) async fn assert_equal(&self, index: usize) {
        for other in self.running() {
            let equal = || contents(&*self.group(other).view()) == contents(&*self.group(index).view());
            within(&format!("server {other} to be equal to {index}"), || equal().then_some(())).await;
        }
    }
}

/// Number of keys and a hash of all keys and values.
pub(crate) fn contents(view: &dyn ReadView) -> (usize, String) {
    let (mut hasher, mut keys) = (blake3::Hasher::new(), 0);
    let mut visit = |key: &[u8], value: &[u8]| {
        for part in [key, value] {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        keys += 1;
        ControlFlow::Continue(())
    };
    view.scan(&[1], &[0xff], &mut visit).unwrap();
    (keys, hasher.finalize().to_hex().to_string())
}

pub(crate) fn open(name: &str) -> Action {
    Action::OpenSession { client: name.into(), slots: 1 }
}

pub(crate) fn has(view: &dyn ReadView, name: &str) -> bool {
    view.get(&[&[1, 1], name.as_bytes()].concat()).unwrap().is_some()
}

/// When the session was opened, by the stamp of its command.
pub(crate) fn time_of(view: &dyn ReadView, name: &str) -> Timestamp {
    let value = view.get(&[&[1, 1], name.as_bytes()].concat()).unwrap().expect("it is there");
    let seconds = i64::from_be_bytes(value[8..16].try_into().unwrap());
    Timestamp { seconds, nanos: u32::from_be_bytes(value[16..20].try_into().unwrap()) }
}

#[boxed]
pub(crate) async fn propose(group: &MetadataGroup, name: &str) -> Result<Outcome, ServiceError> {
    group.propose(RequestId::random(), open(name)).await
}

/// Proposes `count` commands one after another.
pub(crate) async fn propose_many(group: &MetadataGroup, prefix: &str, count: u32) {
    for number in 0..count {
        propose(group, &format!("{prefix}-{number}")).await.unwrap();
    }
}

/// Polls until there is a value.
pub(crate) async fn within<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "waited {LIMIT:?} for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the files below `from` with their lengths, and copies them if there is a target.
fn list_files(from: &Path, to: Option<&Path>) -> std::io::Result<Vec<(PathBuf, u64)>> {
    to.map(std::fs::create_dir_all).transpose()?;
    let mut files = Vec::new();
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.map(|to| to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            files.extend(list_files(&entry.path(), target.as_deref())?);
        } else if entry.file_name() != "LOCK" {
            files.push((entry.path(), entry.metadata()?.len()));
            target.map(|target| std::fs::copy(entry.path(), target)).transpose()?;
        }
    }
    files.sort();
    Ok(files)
}
