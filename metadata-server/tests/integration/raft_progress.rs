//! Members whose disks hang or are slow, in paused time: who leads, and what a follower keeps in memory.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_meta::raft::memory_log::{Hang, LogDisk, MemoryLog};
use cairn_meta::raft::state_store::StateStore;
use cairn_meta::raft::{GroupOptions, GroupTimings, MetadataGroup};
use cairn_meta::service::in_memory::{Disks, PausedClock, member};
use cairn_net::transport::fake::{self, FakeTransport};
use cairn_net::transport::{Answer, Call, PeerIdentity, RequestHandler, TransportError};
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::{Role, Service, ServiceError};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::raft_support::{RaftOnly, has, logic, propose};

const SECOND: Duration = Duration::from_secs(1);
const CLUSTER: ClusterId = ClusterId(7);
const LOG: Hang = Hang { syncs: true, applies: false };
const STATE: Hang = Hang { syncs: false, applies: true };
const BOTH: Hang = Hang { syncs: true, applies: true };

struct Server {
    disk: Arc<LogDisk>,
    sync_time: Arc<Mutex<Duration>>,
    transport: OnceLock<Arc<FakeTransport>>,
    running: OnceLock<(Arc<MetadataGroup>, RaftOnly)>,
}

struct Group {
    servers: Arc<Vec<Server>>,
    _data: TempDir,
}

/// Delivers a call.
async fn deliver(servers: Arc<Vec<Server>>, from: String, to: SocketAddr, call: Call) -> fake::Outcome {
    let timeout = call.timeout;
    let handling = tokio::spawn(async move {
        let (group, service) = servers[usize::from(to.port())].running.get().ok_or(fake::unreachable(to))?;
        let answer = if call.service == Service::Admin && matches!(fake::message(&call), AdminRequest::Progress) {
            Answer::message(&AdminReply::Progress(group.progress()))
        } else {
            let peer = Arc::new(PeerIdentity { cluster: CLUSTER, role: Role::Metadata, name: from });
            service.handle(peer, fake::incoming(call, None)).await
        };
        answer.map_err(|error| TransportError::Refused { address: to, error })
    });
    tokio::time::timeout(timeout, handling).await.map_err(|_| fake::no_answer(to))?.unwrap()
}

impl Group {
    async fn start(count: u16, timings: GroupTimings) -> Self {
        let server = |_| {
            let sync_time = Arc::new(Mutex::new(Duration::from_millis(1)));
            let read = sync_time.clone();
            let disk = LogDisk::new(Arc::new(move || *read.lock()));
            Server { disk, sync_time, transport: OnceLock::new(), running: OnceLock::new() }
        };
        let (servers, folder) = (Arc::new(Vec::from_iter((0..count).map(server))), tempfile::tempdir().unwrap());
        let members =
            Vec::from_iter((0..count).map(|index| member(u64::from(index) + 1, ([127, 0, 0, 1], index).into())));
        let clock = Arc::new(PausedClock::default());
        for (server, own) in servers.iter().zip(&members) {
            let (all, name, data) = (servers.clone(), own.name.clone(), folder.path().join(&own.name));
            let store = Arc::new(StateStore::open(&data, Disks::with_state(Arc::default()).state).unwrap());
            let transport = FakeTransport::unrecorded(move |to, call| deliver(all.clone(), name.clone(), to, call));
            let options = GroupOptions {
                data,
                cluster: CLUSTER,
                member: own.clone(),
                initial_members: members.clone(),
                servers: Vec::new(),
                transport: server.transport.get_or_init(|| transport).clone(),
                clock: clock.clone(),
                logic: Arc::new(logic),
                timings: timings.clone(),
            };
            let log = MemoryLog::open(server.disk.clone(), Arc::new(|| u64::MAX));
            let group = MetadataGroup::start_on(options, store, log).await.unwrap();
            server.running.get_or_init(|| (group.clone(), RaftOnly::new(&group, clock.clone())));
        }
        sleep(10 * SECOND).await;
        Self { servers, _data: folder }
    }

    async fn of_three() -> Self {
        Self::start(3, GroupTimings::default()).await
    }

    fn member(&self, index: usize) -> &Arc<MetadataGroup> {
        &self.servers[index].running.get().unwrap().0
    }

    /// Returns the only server that serves as the leader, and its term.
    fn leader(&self) -> (usize, u64) {
        let leaders =
            (0..self.servers.len()).filter_map(|index| Some((index, (*self.member(index).leadership().borrow())?)));
        let leaders = Vec::from_iter(leaders);
        assert_eq!(leaders.len(), 1, "{leaders:?}");
        leaders[0]
    }

    /// Proposes a change to every server each second, without waiting for the outcomes.
    async fn work(&self, seconds: u32) {
        for _ in 0..seconds {
            for group in (0..self.servers.len()).map(|index| self.member(index).clone()) {
                tokio::spawn(async move { propose(&group, "work").await });
            }
            sleep(SECOND).await;
        }
    }

    /// Repairs all disks, and checks that every server applies a new change.
    async fn recovers(&self) {
        for server in self.servers.iter() {
            server.disk.set_hang(Hang::default());
            *server.sync_time.lock() = Duration::from_millis(1);
        }
        sleep(15 * SECOND).await;
        propose(self.member(self.leader().0), "recovered").await.unwrap();
        sleep(SECOND).await;
        assert!((0..self.servers.len()).all(|index| has(&*self.member(index).view(), "recovered")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_leader_is_replaced_names_its_successor_and_rejoins() {
    for hang in [LOG, STATE, BOTH] {
        let group = Group::start(3, GroupTimings::default()).await;
        let (old, term) = group.leader();
        group.servers[old].disk.set_hang(hang);
        group.work(3).await;
        assert_eq!(group.leader(), (old, term), "a short stall is no reason");
        group.work(5).await;
        let new = group.leader();
        assert_ne!(new.0, old, "{hang:?}");
        let hint = ServiceError::NotLeader { leader: Some(group.member(new.0).status().member.address) };
        assert_eq!(group.member(old).linearize().await, Err(hint));
        assert!(group.member(old).readiness().await.unwrap_err().contains("stalled"));
        assert!(group.member(new.0).hand_over(Some(group.member(old).status().member.node)).await.is_err());
        group.work(60).await;
        propose(group.member(new.0), "meanwhile").await.unwrap();
        group.recovers().await;
        assert_eq!(group.leader(), new, "the stalled server has caused an election with {hang:?}");
        group.servers[new.0].disk.set_hang(hang);
        group.work(8).await;
        assert_ne!(group.leader().0, new.0, "the recovered server counts again");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_far_from_the_others_hands_over_but_not_at_once() {
    let group = Group::of_three().await;
    let (first, far) = (group.leader(), (group.leader().0 + 1) % 3);
    for (index, server) in group.servers.iter().enumerate() {
        let round_trip = Duration::from_millis(if index == far { 20 } else { 4 });
        *server.transport.get().unwrap().round_trip.lock() = Some(round_trip);
    }
    sleep(30 * SECOND).await;
    assert_eq!(group.leader(), first, "no other server is much nearer to a majority");
    group.member(first.0).hand_over(Some(group.member(far).status().member.node)).await.unwrap();
    sleep(9 * SECOND).await;
    assert_eq!(group.leader().0, far, "a new leader first measures");
    sleep(15 * SECOND).await;
    assert_ne!(group.leader().0, far);
}

/// openraft's task waits for the disk when it purges the log, and then still considers itself the leader.
#[tokio::test(start_paused = true)]
async fn a_leader_that_is_blocked_in_the_library_stops_serving() {
    let timings = GroupTimings { snapshot_entries: 1, keep_entries: 0, ..GroupTimings::default() };
    let group = Group::start(3, timings).await;
    let (old, term) = group.leader();
    group.servers[old].disk.set_hang(LOG);
    group.work(8).await;
    let (new, status) = (group.leader().0, group.member(old).status());
    assert!(new != old && status.term == term && !status.leads);
    assert_eq!(status.leader, Some(group.member(new).status().member));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_leader_stays_if_the_others_cannot_continue_without_it() {
    for (count, hanging) in [(1, 1), (2, 1), (3, 2), (3, 3)] {
        let group = Group::start(count, GroupTimings::default()).await;
        let leader = group.leader();
        (0..hanging).for_each(|step| group.servers[(leader.0 + step) % usize::from(count)].disk.set_hang(LOG));
        group.work(60).await;
        assert_eq!(group.leader(), leader, "{hanging} of {count}");
        group.recovers().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_leadership_does_not_circle_among_slow_disks() {
    for seconds in [2, 5, 9] {
        let group = Group::of_three().await;
        let leader = group.leader();
        group.servers.iter().for_each(|server| *server.sync_time.lock() = seconds * SECOND);
        group.work(120).await;
        assert_eq!(group.leader(), leader, "with syncs of {seconds} s");
        group.recovers().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_state_hangs_answers_heartbeats_and_commits() {
    let group = Group::of_three().await;
    let leader = group.leader().0;
    group.servers[(leader + 1) % 3].disk.set_hang(STATE);
    group.servers[(leader + 2) % 3].disk.set_hang(LOG);
    // Each commit is a command for the state machine, and openraft's bounded queues hold about 2,000.
    for _ in 0..2500 {
        propose(group.member(leader), "change").await.unwrap();
        sleep(Duration::from_millis(25)).await;
    }
    let reports = group.member(leader).members_progress().await;
    let own = |step: usize| reports[(leader + step) % 3].own.clone().unwrap();
    assert!(own(0).wait_ms() < 1000 && own(1).apply_wait_ms > 60_000 && own(2).sync_wait_ms > 60_000, "{reports:?}");
    group.recovers().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_receives_only_a_limited_size_that_it_has_not_applied() {
    let group = Group::start(3, GroupTimings { unapplied_bytes: 1 << 20, ..GroupTimings::default() }).await;
    let leader = group.leader().0;
    let (follower, large) = ((leader + 1) % 3, "x".repeat(100 << 10));
    group.servers[follower].disk.set_hang(STATE);
    for _ in 0..40 {
        propose(group.member(leader), &large).await.unwrap();
        sleep(SECOND / 4).await;
    }
    let (own, seen) = (group.member(follower).status(), group.member(leader).status());
    assert_eq!(own.last_log_index - own.applied_index, 11, "ten entries are just below the limit");
    assert!(seen.hears(&seen.members[follower]) && !seen.works(&seen.members[follower]));
    group.recovers().await;
}
