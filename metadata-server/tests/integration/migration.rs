//! The migration and the way back, on servers in memory and in paused time.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::namespace::migrate::{self, way_back};
use cairn_meta::namespace::{self, cluster, invariants, trash, usage};
use cairn_meta::raft::memory_log::MemoryLog;
use cairn_meta::raft::state_store::StateStore;
use cairn_meta::raft::{GroupOptions, GroupTimings, MetadataGroup};
use cairn_meta::service::in_memory::{Disks, PausedClock, member};
use cairn_meta::service::{MetadataService, ServiceOptions, ServiceTimings};
use cairn_meta::storage::Transaction;
use cairn_net::transport::fake::Routes;
use cairn_net::transport::{PeerIdentity, Transport, TransportError, ask, request};
use cairn_proto::clock::Clock;
use cairn_proto::ids::{ClusterId, InodeId, RequestId, SlotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::admin::{AdminRequest, MetadataMember, Upgrade};
use cairn_proto::protocol::errors::MIGRATING;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, NewNode, Stamp};
use cairn_proto::protocol::{Role, Service};
use cairn_proto::typed;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::raft_support::{RaftOnly, contents};

const CLUSTER: ClusterId = ClusterId(7);
const SECOND: Duration = Duration::from_secs(1);

/// Three members. Until one is upgraded it runs only Raft, and the test plays the earlier release's leader.
struct Group {
    members: Vec<MetadataMember>,
    groups: Vec<Arc<MetadataGroup>>,
    routes: Arc<Routes>,
    clock: Arc<PausedClock>,
    /// A member, and the number of commands that it applies before it is cut off.
    cut: Arc<Mutex<Option<(SocketAddr, usize)>>>,
    data: TempDir,
}

impl Group {
    async fn start(has_checkpoints: bool) -> Self {
        let members =
            Vec::from_iter((1..=3_u16).map(|number| member(u64::from(number), ([127, 0, 0, 1], number).into())));
        let (routes, clock, cut) = Default::default();
        let data = tempfile::tempdir().unwrap();
        let mut this = Self { members, groups: Vec::new(), routes, clock, cut, data };
        for (index, own) in this.members.clone().into_iter().enumerate() {
            let data = this.data.path().join(&own.name);
            if has_checkpoints {
                std::fs::create_dir_all(this.checkpoint(index)).unwrap();
                for file in ["identity.toml", "CREATED"] {
                    std::fs::write(this.checkpoint(index).join(file), "old").unwrap();
                }
            }
            let (routes, cut, address) = (this.routes.clone(), this.cut.clone(), own.address);
            let logic = move |tx: &mut Transaction<'_>, command: &Command| {
                let is_due = |(member, left): &mut (SocketAddr, usize)| {
                    *left -= usize::from(*member == address);
                    *left == 0
                };
                if cut.lock().take_if(is_due).is_some() {
                    routes.disconnect(address);
                }
                namespace::apply(tx, command)
            };
            let disks = Disks::with_state(Arc::default());
            let store = Arc::new(StateStore::open(&data, disks.state).unwrap());
            let options = GroupOptions {
                data,
                cluster: CLUSTER,
                transport: this.link(Role::Metadata, Some(&own)),
                member: own,
                initial_members: this.members.clone(),
                servers: Vec::new(),
                clock: this.clock.clone(),
                logic: Arc::new(logic),
                timings: GroupTimings::default(),
            };
            let log = MemoryLog::open(disks.log, Arc::new(|| u64::MAX));
            let group = MetadataGroup::start_on(options, store, log).await.unwrap();
            this.routes.connect(address, Arc::new(RaftOnly::new(&group, this.clock.clone())));
            this.groups.push(group);
        }
        sleep(5 * SECOND).await;
        this
    }

    /// Starts a group whose log has directories and a session of the first format.
    async fn of_first_format() -> Self {
        let this = Self::start(true).await;
        let propose = async |action| this.leader().propose(RequestId::random(), action).await.unwrap();
        propose(Action::Initialize { cluster: CLUSTER, partitions: 4, replicas: 1 }).await;
        let Outcome::Session { session, epoch } = propose(Action::OpenSession { client: "old".into(), slots: 1 }).await
        else {
            panic!("no session")
        };
        for sequence in 1..=5 {
            let mutation = Mutation::Create {
                parent: InodeId::ROOT,
                name: Name::new(sequence.to_string()).unwrap(),
                node: NewNode::Directory,
                mode: 0o755,
                umask: 0,
                uid: 0,
                gid: 0,
                exclusive: true,
                open: None,
                exclusive_lease: false,
            };
            let (stamp, pinned) = (Stamp { session, epoch, slot: SlotId(0), sequence }, vec![InodeId::ROOT]);
            let made =
                propose(Action::Mutate { stamp, mutation, pinned, keep_open: None, taken_for: Vec::new() }).await;
            assert!(matches!(made, Outcome::Mutated { result: Ok(_), .. }), "{made:?}");
        }
        this
    }

    fn checkpoint(&self, index: usize) -> PathBuf {
        self.data.path().join(&self.members[index].name).join("checkpoint")
    }

    fn link(&self, role: Role, own: Option<&MetadataMember>) -> Arc<dyn Transport> {
        let name = own.map_or("caller", |own| &own.name).to_owned();
        self.routes.link(own.map(|own| own.address), PeerIdentity { cluster: CLUSTER, role, name })
    }

    fn leader(&self) -> &MetadataGroup {
        self.groups.iter().max_by_key(|group| *group.leadership().borrow()).unwrap()
    }

    fn upgrade(&self, index: usize) -> Arc<MetadataService> {
        let timings = ServiceTimings::default();
        let options = ServiceOptions { cluster: CLUSTER, partitions: 4, replicas: 1, trash_keep_s: None, timings };
        let transport = self.link(Role::Metadata, Some(&self.members[index]));
        let service = MetadataService::start(self.groups[index].clone(), transport, self.clock.clone(), options);
        self.routes.connect(self.members[index].address, service.clone());
        service
    }

    async fn upgrade_all(&self) -> [Arc<MetadataService>; 3] {
        let services = [0, 1, 2].map(|index| self.upgrade(index));
        sleep(SECOND).await;
        services
    }

    async fn report(&self, index: usize) -> Upgrade {
        let (admin, address) = (self.link(Role::Admin, None), self.members[index].address);
        ask(&*admin, address, SECOND, &typed!(AdminRequest::Local)).await.unwrap().upgrade
    }

    async fn open_session(&self, to: &MetadataMember) -> Result<(), TransportError> {
        let (mount, message) = (self.link(Role::Mount, None), MetadataRequest::OpenSession { client: "new".into() });
        let (id, payload) = (RequestId::random(), Vec::new());
        request::<_, MetadataReply>(&*mount, to.address, Service::Metadata, id, SECOND, &message, payload)
            .await
            .map(drop)
    }

    fn has_trash(&self) -> bool {
        trash::summary(&*self.leader().view(), self.clock.wall()).unwrap().period.enabled.is_some()
    }

    fn assert_migrated(&self) {
        for view in self.groups.iter().map(|group| group.view()) {
            assert_eq!(migrate::progress(&*view).unwrap(), None);
            assert_eq!(invariants::check(&*view).unwrap(), [""; 0]);
            assert_eq!(contents(&*view), contents(&*self.leader().view()));
        }
    }

    async fn assert_checkpoints(&self, exist: bool) {
        for index in 0..3 {
            let reported = self.report(index).await.checkpoint.map(|checkpoint| checkpoint.bytes);
            assert_eq!((reported, self.checkpoint(index).exists()), (exist.then_some(3), exist));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_continues_after_any_step_and_the_old_one_catches_up() {
    for commands in 1.. {
        let group = Group::of_first_format().await;
        let first = group.leader().status().member;
        *group.cut.lock() = Some((first.address, commands));
        let services = group.upgrade_all().await;
        if group.cut.lock().is_some() {
            return assert!(commands > 7, "the migration has only {commands} commands");
        }
        sleep(6 * SECOND).await;
        assert_ne!(group.leader().status().member, first);
        group.open_session(&group.leader().status().member).await.expect("a majority suffices");
        group.routes.connect(first.address, services[usize::from(first.address.port()) - 1].clone());
        sleep(3 * SECOND).await;
        group.assert_migrated();
        let sessions = cluster::sessions(&*group.leader().view()).unwrap();
        assert_eq!(Vec::from_iter(sessions.into_iter().map(|session| session.client)), ["new"]);
        assert_eq!(cluster::inodes(&*group.leader().view()).unwrap(), 6);
        assert!(!group.has_trash(), "an upgraded cluster keeps its setting");
        group.assert_checkpoints(true).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nobody_is_served_before_the_last_step() {
    let group = Group::of_first_format().await;
    let leader = group.leader().status().member;
    let index = usize::from(leader.address.port()) - 1;
    // The leader loses its followers after the raise, and does not notice that for a moment.
    *group.cut.lock() = Some((leader.address, 4));
    let services = [0, 1, 2].map(|index| group.upgrade(index));
    sleep(SECOND / 10).await;
    for follower in group.members.iter().filter(|member| **member != leader) {
        group.routes.disconnect(follower.address);
    }
    group.routes.connect(leader.address, services[index].clone());
    sleep(SECOND / 4).await;
    assert_eq!(migrate::format(&*group.groups[index].view()).unwrap(), Some(migrate::FORMAT));
    assert!(group.groups[index].leadership().borrow().is_some());
    assert!(group.open_session(&leader).await.unwrap_err().to_string().contains(MIGRATING));
    assert!(group.report(index).await.migration.unwrap().starts_with("step 3 of"));
    assert!(services[index].readiness().await.is_err());

    group.members.iter().zip(&services).for_each(|(own, service)| group.routes.connect(own.address, service.clone()));
    sleep(20 * SECOND).await;
    group.open_session(&group.leader().status().member).await.unwrap();
    assert_eq!((group.report(index).await.migration, services[index].readiness().await), (None, Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_count_that_the_earlier_release_has_begun_is_finished() {
    let group = Group::of_first_format().await;
    for action in
        [Action::RaiseFeatureLevel { level: 7 }, Action::IndexNames { limit: 100 }, Action::CountUsage { limit: 1 }]
    {
        group.leader().propose(RequestId::random(), action).await.unwrap();
    }
    let counted = || usage::reports::of_inode(&*group.leader().view(), InodeId::ROOT).unwrap().unwrap().used;
    let before = counted().map(|used| used.inodes);
    let _services = group.upgrade_all().await;
    group.assert_migrated();
    assert!(before < Some(5) && counted().is_some_and(|used| used.inodes == 5), "{before:?}, then {:?}", counted());
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_has_its_trash_and_no_way_back() {
    let group = Group::start(false).await;
    assert!(group.upgrade_all().await.iter().any(|service| service.is_leading()));
    group.assert_migrated();
    assert!(group.has_trash());
    assert_eq!(way_back::until(&*group.leader().view()).unwrap(), None);
    assert_eq!(group.report(0).await, Upgrade::default());
}

#[tokio::test(start_paused = true)]
async fn the_checkpoints_stay_until_they_expire() {
    let group = Group::of_first_format().await;
    let _services = group.upgrade_all().await;
    let expires = group.report(0).await.checkpoint.unwrap().expires.unwrap();
    assert!((24 * 3600 - 5..=24 * 3600).contains(&(expires.seconds - group.clock.wall().seconds)));
    let until_s = group.clock.wall().seconds.cast_unsigned() + 60;
    group.leader().propose(RequestId::NONE, Action::SetWayBack { until_s }).await.unwrap();
    sleep(58 * SECOND).await;
    group.assert_checkpoints(true).await;
    sleep(4 * SECOND).await;
    group.assert_checkpoints(false).await;
}

#[tokio::test(start_paused = true)]
async fn a_requested_change_or_a_change_of_members_removes_the_checkpoints() {
    for changes_members in [false, true] {
        let group = Group::of_first_format().await;
        let _services = group.upgrade_all().await;
        let leader = group.leader();
        if changes_members {
            let follower = group.members.iter().find(|member| **member != leader.status().member).unwrap();
            leader.remove_member(follower.node).await.expect_err("the other two could not bear a failure");
            group.assert_checkpoints(true).await;
            group.routes.disconnect(follower.address);
            sleep(10 * SECOND).await;
            leader.remove_member(follower.node).await.unwrap();
            assert_eq!(way_back::until(&*leader.view()).unwrap(), None);
        } else {
            leader.propose(RequestId::random(), Action::SetDefrag { enabled: false }).await.unwrap();
            sleep(SECOND).await;
            group.assert_checkpoints(false).await;
        }
    }
}
