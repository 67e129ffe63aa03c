//! [`MetadataGroup`] represents this server's membership of the Raft group. It opens the Raft log and the state, and
//! runs openraft on dedicated threads. The service accesses these components only through [`MetadataGroup`]. The
//! outcome of a command is returned only after the command's entry is on stable storage on a majority of the servers
//! and has been applied on this server.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use cairn_proto::clock::{HybridClock, Timestamp};
use cairn_proto::ids::{MetadataNodeId, RequestId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::progress::{MemberProgress, Progress};
use cairn_runtime::boxed;
use cairn_runtime::service_notify::{DiskWait, Probe};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{Config, Raft, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::acquaintances::Acquaintances;
use super::admission::{Admission, Agreement, Introduction, Past};
use super::ballot::Ballot;
use super::checkpoint::Checkpoint;
use super::clock_watch::{self, Compared};
use super::elapsed::Elapsed;
use super::handle::RaftHandle;
use super::handover::Handover;
use super::leadership_check::{LeadershipCheck, Need};
use super::link::Network;
use super::log_writes::CountingLog;
use super::network::Factory;
use super::options::{GroupError, GroupOptions, GroupTimings};
use super::progress::{reports, resignation, sampler};
use super::proposer::Proposer;
use super::retention::Retention;
use super::runtime::GroupRuntime;
use super::snapshot_inbox::SnapshotInbox;
use super::standing::Standing;
use super::state_machine::StateMachine;
use super::state_store::StateStore;
use super::status::{self, GroupStatus};
use super::types::Vote;
use super::watcher::Watched;
use super::{
    disk_space, handover, last_stamp, lineage, maintenance, member_search, membership, new_address, readiness, startup,
    watcher,
};
use crate::errors::{internal, unavailable};
use crate::rocksdb_engine::RocksEngine;
use cairn_meta_namespace::command::{Action, Outcome};
use cairn_meta_namespace::migrate::way_back;
use cairn_meta_namespace::storage::ReadView;

/// This server's membership of the metadata group.
pub struct MetadataGroup {
    raft: RaftHandle,
    network: Arc<Network>,
    store: Arc<StateStore>,
    inbox: Arc<SnapshotInbox>,
    clock: Arc<HybridClock>,
    compared: Compared,
    elapsed: Arc<Elapsed>,
    admission: Admission,
    proposer: Proposer,
    check: LeadershipCheck,
    watched: Watched,
    checkpoint: Checkpoint,
    /// Shows whether the threads that write the log and the state are waiting for the disk.
    disks: Vec<DiskWait>,
    timings: GroupTimings,
    runtime: Mutex<Option<GroupRuntime>>,
}

impl MetadataGroup {
    /// Opens the log and the state, replays the committed entries, and joins the group. Does not wait for a leader.
    #[boxed]
    pub async fn start(options: GroupOptions) -> Result<Arc<Self>, GroupError> {
        let runtime = GroupRuntime::start().map_err(|source| io_error("cannot start threads", source))?;
        let Some(handle) = runtime.handle() else {
            return Err(GroupError::Raft("the runtime is not available".into()));
        };
        match handle.spawn(Self::start_inside(options)).await {
            Ok(Ok(group)) => {
                *group.runtime.lock() = Some(runtime);
                Ok(Arc::new(group))
            }
            Ok(Err(error)) => {
                runtime.stop().await;
                Err(error)
            }
            Err(panic) => Err(GroupError::Raft(panic.to_string())),
        }
    }

    /// Starts the group on the caller's runtime, with a state and a Raft log that the caller has opened. This function
    /// is for simulations, which control threads, time and storage. The log must keep each entry until the entry's
    /// effects on the state are on stable storage. The group stops with the runtime, and [`Self::shutdown`] only
    /// stops Raft.
    pub async fn start_on(
        options: GroupOptions,
        store: Arc<StateStore>,
        log: impl CountingLog,
    ) -> Result<Arc<Self>, GroupError> {
        // A simulation must be repeatable, so the random path of its directory must not appear in any message.
        let shown = PathBuf::from(&options.member.name);
        Self::run(options, store, log, Vec::new(), shown).await.map(Arc::new)
    }

    async fn start_inside(options: GroupOptions) -> Result<Self, GroupError> {
        let (data, own) = (options.data.clone(), options.member.clone());
        let open = RocksEngine::sized_opener(options.timings.cache_bytes, options.timings.compaction_threads);
        let (store, mut log) = cairn_runtime::blocking::run(move || startup::open(&data, &own, open))
            .await
            .map_err(|panic| GroupError::Raft(panic.to_string()))??;
        let store = Arc::new(store);
        let (durable, disks) = (store.clone(), vec![store.disk_wait().clone(), log.disk_wait().clone()]);
        disk_space::start(&options.data, &store, &log.space());
        log.limit_purge(Arc::new(move || durable.engine().durable_index()));
        let shown = options.data.clone();
        Self::run(options, store, log, disks, shown).await
    }

    async fn run(
        options: GroupOptions,
        store: Arc<StateStore>,
        mut log: impl CountingLog,
        disks: Vec<DiskWait>,
        shown_directory: PathBuf,
    ) -> Result<Self, GroupError> {
        let GroupOptions { data, cluster, member, initial_members, servers, transport, clock, logic, timings } =
            options;
        let machine_clock = clock.clone();
        let clock = Arc::new(HybridClock::new(clock));
        let state = StateMachine::new(store.clone(), logic, clock.clone())
            .map_err(|e| io_error("cannot read the metadata state", e))?;
        last_stamp::observe(&clock, &mut log).await.map_err(|e| io_error("cannot read the raft log", e))?;
        let acquaintances =
            Acquaintances::open(&data).map_err(|e| io_error("cannot read the list of known metadata servers", e))?;
        let acquaintances = Arc::new(acquaintances);
        let checkpoint = Checkpoint::open(&data).map_err(|e| io_error("cannot read the checkpoint", e))?;
        let elapsed = Arc::new(Elapsed::open(&data, machine_clock.clone(), clock.clone(), store.clone()));
        let (own, retention) = (member.clone(), Arc::new(Retention::new(&timings)));
        let (standing, writes) = (Arc::new(Standing::new(&shown_directory, timings.stall_timeout)), log.writes());
        let network = Arc::new(Network {
            transport: transport.clone(),
            cluster,
            own,
            acquaintances: acquaintances.clone(),
            retention: retention.clone(),
            standing: standing.clone(),
            late_permille: AtomicU32::new(0),
            refused: Notify::new(),
            whereabouts: Default::default(),
        });
        let config = Arc::new(config(cluster.to_string(), &timings)?);
        let fatal = |e: String| GroupError::Raft(e);
        let raft = Raft::new(member.node.0, config, Factory(network.clone()), log, state)
            .await
            .map_err(|e| fatal(e.to_string()))?;
        let handle = RaftHandle::new(raft, member, cluster, standing);
        // This call comes first because it returns only after openraft has started. Until then, openraft publishes
        // empty metrics, which the following steps must not read.
        let has_past = handle.has_past().await.map_err(|e| fatal(e.to_string()))?;
        cairn_runtime::task::spawn(new_address::announce(handle.clone(), network.clone(), servers.clone()));
        cairn_runtime::task::spawn(member_search::run(handle.clone(), network.clone(), servers.clone()));
        let ballot = Ballot::new(has_past, machine_clock.clone(), &timings);
        let (failure, _) = watch::channel(None);
        let past = if has_past { Past::Some } else { Past::Empty };
        let (raft, shared, first) = (handle.clone(), network.clone(), initial_members);
        let has_moved = new_address::is_unrecorded(&handle, &servers);
        let gate = Introduction { raft, network: shared, first, servers, has_moved, data, failure: failure.clone() }
            .start(past);
        let agreement = Arc::new(Agreement::new(handle.clone(), failure.clone()));
        let admission = Admission { gate, ballot, acquaintances: acquaintances.clone(), agreement };
        let watched = watcher::watch(&handle, failure.clone());
        maintenance::start(handle.clone(), store.clone(), acquaintances, retention, timings.clone());
        let leadership = || watched.leadership.clone();
        sampler::start(handle.clone(), writes, failure);
        let compared =
            clock_watch::start(handle.clone(), transport, machine_clock.clone(), clock.clone(), elapsed.clone());
        let proposer =
            Proposer::start(handle.clone(), clock.clone(), compared.clone(), leadership(), timings.propose_timeout);
        let check = LeadershipCheck::start(handle.clone(), machine_clock, leadership(), &timings);
        let (raft, shared, lease) = (handle.clone(), network.clone(), check.lease());
        resignation::start(handle.clone(), network.transport.clone(), check.lease());
        Handover { raft, network: shared, lease, leadership: leadership() }.start();
        let inbox = Arc::new(SnapshotInbox::new(store.clone()));
        let runtime = Mutex::new(None);
        Ok(Self {
            raft: handle,
            network,
            store,
            inbox,
            clock,
            compared,
            elapsed,
            admission,
            proposer,
            check,
            watched,
            checkpoint,
            disks,
            timings,
            runtime,
        })
    }

    /// Queues the action and returns its outcome once it is applied. The leader combines the queued actions into one
    /// Raft entry, and timestamps each command with the hybrid clock. If the call fails with `Unavailable`, the action
    /// may or may not be applied.
    #[boxed]
    pub async fn propose(&self, request: RequestId, action: Action) -> Result<Outcome, ServiceError> {
        self.ready_to_lead().await?;
        self.proposer.propose(request, action).await
    }

    /// Waits until [`Self::view`] shows everything that was committed before this call began.
    pub async fn linearize(&self) -> Result<(), ServiceError> {
        self.ready_to_lead().await?;
        self.check.pass(Need::State).await
    }

    /// Confirms that this server is the leader, without waiting for the state machine. [`Self::view`] then shows every
    /// change of an earlier leader, and every change whose outcome this leader has returned. A change whose proposal
    /// is in progress or has timed out may be missing, even if it was committed long ago.
    pub async fn confirm_leadership(&self) -> Result<(), ServiceError> {
        self.ready_to_lead().await?;
        self.check.pass(Need::Leadership).await
    }

    /// Returns a snapshot of the applied state. Hold the snapshot only briefly, because it keeps old versions of
    /// records from being removed.
    pub fn view(&self) -> Box<dyn ReadView + Send + Sync> {
        self.store.engine().view()
    }

    /// Returns the latest timestamp of the commands that this server has applied.
    pub fn applied_time(&self) -> io::Result<Timestamp> {
        Ok(self.store.applied()?.time)
    }

    /// Returns the status of the group as this server sees it.
    pub fn status(&self) -> GroupStatus {
        status::of(&self.raft, self.store.engine().durable_index())
    }

    /// Returns how long the oldest entries of this server have waited.
    pub fn progress(&self) -> Progress {
        self.raft.standing().own()
    }

    /// Asks all members how long their oldest entries have waited. This needs no leader.
    #[boxed]
    pub async fn members_progress(&self) -> Vec<MemberProgress> {
        reports::collect(&self.raft, &*self.network.transport).await
    }

    /// Returns the total size of the entries that this process has applied.
    pub fn applied_bytes(&self) -> u64 {
        self.store.applied_bytes()
    }

    /// Returns the size of the state on disk at the last measurement.
    pub fn state_bytes(&self) -> u64 {
        self.store.room().map_or(0, |room| room.state)
    }

    /// Returns the [lineage] of the entries that this server has applied. The lineage increases each time the cluster
    /// is restored or recovered.
    pub fn lineage(&self) -> u64 {
        lineage::of(self.raft.raft().metrics().borrow_watched().last_applied.map_or(0, |last| last.leader_id.term))
    }

    /// Moves the group into the lineage that follows `former`. This server must be the only member. It loses the
    /// leadership as it would to a leader of that lineage, and then wins the next election.
    pub async fn supersede(&self, former: u64) -> Result<(), ServiceError> {
        // No server has the node ID 0.
        let vote = Vote::new_committed(lineage::first_term_after(former), 0);
        let request = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        self.raft.raft().append_entries(request).await.map(drop).map_err(internal)
    }

    /// Returns a channel that holds the current term while this server is the leader and has applied an entry of that
    /// term. Otherwise the channel holds `None`. The applied entry proves that the state contains everything that
    /// previous leaders acknowledged.
    pub fn leadership(&self) -> watch::Receiver<Option<u64>> {
        self.watched.leadership.clone()
    }

    /// Returns a channel that holds `None` while the group runs. If the group stops permanently on this server, the
    /// channel holds the reason, such as a storage error. A server whose group has stopped must exit.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.watched.failure.clone()
    }

    /// Returns whether the group stopped because this server may no longer participate, for example because it lost its
    /// Raft state. A restart does not help in that case.
    pub fn is_refused(&self) -> bool {
        self.admission.gate.is_refused()
    }

    /// Checks that this server leads a majority, or follows a leader and has caught up. If the check fails, the error
    /// gives the reason.
    #[boxed]
    pub async fn readiness(&self) -> Result<(), String> {
        if self.raft.standing().has_stalled() {
            return Err(self.raft.standing().describe_stall());
        }
        let group = self.status();
        match group.leads {
            true => readiness::of_leader(&group, self.watched.leadership.borrow().is_some()),
            false => readiness::of_follower(&self.raft, &self.timings).await,
        }
    }

    /// Returns a health probe that checks whether the threads of the group are making progress.
    pub fn probe(self: &Arc<Self>) -> Probe {
        let group = self.clone();
        let probe = Probe::new("raft", move || {
            let group = group.clone();
            async move {
                // Any result, even an error from a stopped instance, shows that the thread is responsive.
                let _ = group.raft.last_index().await;
                let engine = group.store.engine();
                let _ = cairn_runtime::blocking::run(move || engine.mark()).await;
            }
        });
        self.disks.iter().cloned().fold(probe, Probe::unless_waiting)
    }

    /// Returns the metadata that this server keeps of an earlier release.
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Makes a rollback of the upgrade impossible, if it is still possible.
    #[boxed]
    pub async fn close_way_back(&self) -> Result<(), ServiceError> {
        if way_back::until(&*self.view()).map_err(internal)?.is_some() {
            self.propose(RequestId::NONE, Action::SetWayBack { until_s: 0 }).await?;
        }
        Ok(())
    }

    /// Returns the cluster clock, which is ahead of the timestamps of all applied commands.
    pub fn clock(&self) -> &HybridClock {
        &self.clock
    }

    /// Returns the time on which most members agree. A server that has just started waits for the first comparison.
    pub async fn agreed_time(&self) -> Timestamp {
        self.compared.wait().await;
        self.clock.truth()
    }

    /// Returns the time that decides whether data from `since` or later has expired. It lags behind the agreed time by
    /// all that this server has not seen pass after `since`, such as a step of the clocks or its own downtime.
    pub async fn steady_time(&self, since: Timestamp) -> Timestamp {
        self.compared.wait().await;
        self.elapsed.steady_time(since)
    }

    /// Adds `new` as a learner and waits until it has caught up. Then makes `new` a voter in place of `lost`, and
    /// removes `lost`. The call may be repeated after an error or on another leader.
    pub async fn replace_member(&self, lost: MetadataNodeId, new: MetadataMember) -> Result<(), ServiceError> {
        self.close_way_back().await?;
        membership::replace(&self.raft, lost, new).await
    }

    /// Returns the addresses of the members.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.raft.members().iter().map(|member| self.network.whereabouts.address_of(member)).collect()
    }

    /// Adds a new server as a learner and makes it a voter once it has caught up. The call may be repeated after an
    /// error or on another leader.
    pub async fn add_member(&self, new: MetadataMember) -> Result<(), ServiceError> {
        self.close_way_back().await?;
        membership::add(&self.raft, new).await
    }

    /// Removes a server from the group permanently. The call fails if the other members need that server in order to
    /// continue. If the server to remove is the leader, the call only transfers the leadership and returns `NotLeader`.
    pub async fn remove_member(&self, node: MetadataNodeId) -> Result<(), ServiceError> {
        let group = self.status();
        let own = group.members.iter().find(|member| member.member.node == node && node == group.member.node);
        if let Some(own) = own.filter(|_| group.leads) {
            membership::check_remove(&self.raft, own).await?;
            self.hand_over(None).await?;
            return Err(self.raft.not_leader());
        }
        membership::remove(&self.raft, node, self.close_way_back()).await
    }

    /// Transfers the leadership to the server `to`. If `to` is `None`, the most up-to-date voter is chosen. Returns
    /// once the chosen server is the leader.
    pub async fn hand_over(&self, to: Option<MetadataNodeId>) -> Result<(), ServiceError> {
        let progress = self.members_progress().await;
        handover::hand_over(&self.raft, &progress, &self.check.lease(), to).await
    }

    /// Shuts down cleanly by flushing the state and stopping every task. All later requests fail.
    pub async fn shutdown(&self) {
        if let Err(error) = self.raft.raft().shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
        let Some(runtime) = self.runtime.lock().take() else { return };
        let engine = self.store.engine();
        match cairn_runtime::blocking::run(move || engine.flush()).await {
            Ok(Ok(durable)) => tracing::info!(durable, "flushed the metadata state"),
            Ok(Err(error)) => tracing::error!(
                %error,
                "cannot flush the metadata state; the missing changes will be replayed from the log"
            ),
            Err(error) => tracing::error!(
                %error,
                "cannot flush the metadata state; the missing changes will be replayed from the log"
            ),
        }
        runtime.stop().await;
    }

    pub(super) fn timings(&self) -> &GroupTimings {
        &self.timings
    }

    /// Returns the parts that [`super::RaftService`] needs.
    pub(super) fn serving(&self) -> (RaftHandle, Arc<SnapshotInbox>, Admission, Arc<Network>) {
        (self.raft.clone(), self.inbox.clone(), self.admission.clone(), self.network.clone())
    }

    /// If this server is the leader but is not ready to serve yet, waits until it is ready. The wait is limited to the
    /// proposal timeout.
    async fn ready_to_lead(&self) -> Result<(), ServiceError> {
        let mut leadership = self.watched.leadership.clone();
        if leadership.borrow().is_some() {
            return Ok(());
        }
        let leads = || self.raft.led_term().is_some();
        if !leads() {
            return Err(self.raft.not_leader());
        }
        let ready = async {
            while leadership.borrow_and_update().is_none() {
                if leadership.changed().await.is_err() || !leads() {
                    return Err(self.raft.not_leader());
                }
            }
            Ok(())
        };
        let late = || unavailable("this server is the leader but cannot reach a majority");
        tokio::time::timeout(self.timings.propose_timeout, ready).await.unwrap_or_else(|_| Err(late()))
    }
}

fn io_error(what: &str, source: io::Error) -> GroupError {
    GroupError::Io { what: what.into(), source }
}

fn config(cluster: String, timings: &GroupTimings) -> Result<Config, GroupError> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    let config = Config {
        cluster_name: cluster,
        heartbeat_interval: millis(timings.heartbeat),
        election_timeout_min: millis(timings.election_min),
        election_timeout_max: millis(timings.election_max),
        enable_pre_vote: Some(true),
        // A restarted leader must win a new election. Otherwise the leader could serve an older state than it served
        // before the restart.
        enable_leader_restore: Some(false),
        // Replication reads batches by size (`limited_get_log_entries`).
        max_payload_entries: 1024,
        // openraft must not take snapshots automatically, because the maintenance task requests each snapshot after
        // flushing the state.
        snapshot_policy: SnapshotPolicy::Never,
        // openraft must not purge the log automatically either, because it ignores what other members need.
        max_in_snapshot_log_to_keep: u64::MAX,
        // With a bounded queue, openraft would answer no heartbeats while the state machine lags. The queue holds only
        // ranges of indexes, and `Intake` limits the entries.
        enable_unbounded_state_machine_buffer: Some(true),
        backoff: Some("20ms 50ms 100ms 200ms ...500ms".into()),
        ..Config::default()
    };
    config.validate().map_err(|e| GroupError::Raft(e.to_string()))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::clock::SystemClock;
    use cairn_proto::ids::{ClusterId, Incarnation};
    use futures::FutureExt;

    use super::*;
    use cairn_meta_namespace::command::Command;
    use cairn_meta_namespace::storage::{StorageError, Transaction};

    /// This timeout only turns a hang into a test failure.
    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_proposal_of_an_earlier_term_is_never_applied() {
        let (data, applied) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let (address, recorded) = (SocketAddr::from(([127, 0, 0, 1], 1)), applied.clone());
        let own =
            MetadataMember { node: MetadataNodeId(1), incarnation: Incarnation(1), name: "meta1".into(), address };
        let logic = move |_: &mut Transaction<'_>, command: &Command| {
            recorded.lock().push(command.request);
            Ok::<_, StorageError>(Outcome::Done)
        };
        let options = GroupOptions {
            data: data.path().to_owned(),
            cluster: ClusterId::random(),
            member: own.clone(),
            initial_members: vec![own],
            servers: Vec::new(),
            transport: FakeTransport::unreachable(),
            clock: Arc::new(SystemClock),
            logic: Arc::new(logic),
            timings: GroupTimings::default(),
        };
        let group = MetadataGroup::start(options).await.unwrap();
        let term = *tokio::time::timeout(LIMIT, group.leadership().wait_for(Option::is_some)).await.unwrap().unwrap();
        let earlier = term.map(|term| term - 1);

        // The test decides which term this proposer sees. In the second case, only Raft knows of the new term.
        let (seen, leadership) = watch::channel(None);
        let proposer =
            Proposer::start(group.raft.clone(), group.clock.clone(), group.compared.clone(), leadership, LIMIT);
        for (number, (made, submitted)) in
            (1..).zip([(earlier, term), (earlier, earlier), (None, term), (term, None), (term, term)])
        {
            seen.send_replace(made);
            let mut proposal = pin!(proposer.propose(RequestId(number), Action::no_op()));
            assert!(proposal.as_mut().now_or_never().is_none());
            seen.send_replace(submitted);
            let result = proposal.await;
            assert_eq!(result.is_ok(), number == 5, "made in {made:?}, submitted in {submitted:?}: {result:?}");
        }
        drop(proposer);
        group.shutdown().await;
        assert_eq!(*applied.lock(), [RequestId(5)]);
    }
}
