//! The leader's in-memory state for one term. This state does not need to be replicated. A new leader restarts all
//! timers, finds the pending repairs in the replicated state, and learns everything else from the next reports of chunk
//! servers and clients.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock};

use cairn_proto::ids::Incarnation;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::losses::{RecordedLoss, SharedMapping};
use cairn_proto::protocol::trash_risk::TrashRisk;
use parking_lot::RwLock;
use tokio::sync::{Mutex, Notify, watch};

use super::access::cache::Access;
use super::access::key_changes::KeyChanges;
use super::access::offers::Offers;
use super::cluster::backups::Backups;
use super::cluster::metadata_space::MetadataRoom;
use super::cluster::second_group::SecondGroup;
use super::context::{Context, broken};
use super::defrag::progress::DefragProgress;
use super::gc::collection::Collection;
use super::large_batches::LargeBatches;
use super::recent_reports::RecentReports;
use super::refused_servers::RefusedServers;
use super::replication::chunk_server_registry::ChunkServerRegistry;
use super::replication::conversion_progress::ConversionProgress;
use super::replication::headroom::{Headroom, Loans};
use super::replication::redundancy::ReplicaCounter;
use super::replication::repair_tasks::RepairTasks;
use super::replication::table_answers::TableAnswers;
use super::sessions::activity::SessionActivity;
use super::sessions::client_conditions::ClientConditions;
use super::sessions::client_names::ClientNames;
use super::sessions::client_releases::ClientReleases;
use super::sessions::idle_records::IdleRecords;
use super::sessions::leases::Leases;
use super::sessions::load_watch::LoadWatch;
use super::sessions::lock_waits::LockWaits;
use super::sessions::outages::LastServed;
use super::sessions::parked::ParkedRequests;
use super::sessions::release_checks::ReleaseChecks;
use super::sessions::reserve::WriteReserve;
use super::sessions::transitions::Transitions;
use super::sessions::turn_queues::TurnQueues;
use super::snapshots::progress::ScheduleProgress;
use super::workers::status::WorkerStatuses;
use crate::errors::unavailable;
use crate::lease::LeaseTable;
use crate::namespace::cluster::{self, ClusterRecord};
use crate::raft::MetadataGroup;
use crate::write_reserve::Ledger;

/// The resources that workers use.
pub(crate) struct Term {
    pub(crate) context: Arc<Context>,
    pub(crate) leader: Arc<Leader>,
}

/// The in-memory state of one leader's term.
pub(crate) struct Leader {
    /// The cluster's identity and settings.
    pub(crate) cluster: ClusterRecord,
    /// The caches of each certificate's grant and of the certificate that owns each session.
    pub(crate) access: Access,
    /// Serializes the changes to the access list.
    pub(crate) keys: KeyChanges,
    /// The access lists that chunk servers have offered after a restore or a recovery.
    pub(crate) offers: Offers,
    /// Why access is suspended, if it is. When the suspension ends, a new [`Leader`] replaces this one.
    pub(crate) suspended: RwLock<Option<String>>,
    /// The software version that each client runs.
    pub(crate) client_releases: ClientReleases,
    /// The chunk servers that clients cannot reach, and the clients' rate limits.
    pub(crate) client_conditions: ClientConditions,
    /// The time of each session's last request.
    pub(crate) sessions: SessionActivity,
    /// The name of each session's client.
    pub(crate) client_names: ClientNames,
    /// Which sessions the replicated state shows as idle.
    pub(crate) idle_records: IdleRecords,
    /// The encoded responses with the partition table.
    pub(crate) table_answers: TableAnswers,
    /// The clients' leases and the outstanding recalls.
    pub(crate) leases: Leases,
    /// The clients' space reservations, which limit how much uncommitted data a client may acknowledge to applications.
    pub(crate) reserve: WriteReserve,
    /// The space that is left on the disks of the metadata servers.
    pub(crate) metadata_space: MetadataRoom,
    /// The load of the clients, while `cairnctl top` runs.
    pub(crate) load: LoadWatch,
    /// The lock requests that are waiting.
    pub(crate) locks: LockWaits,
    /// Clients that are being asked whether they still hold a lock.
    pub(crate) release_checks: ReleaseChecks,
    pub(crate) turns: TurnQueues,
    /// The large batches that are being handled. The first of them creates this, on the runtime of the requests.
    pub(crate) large_batches: LazyLock<LargeBatches>,
    /// The requests whose clients have been told to wait for a wake.
    pub(crate) parked: ParkedRequests,
    /// A task holds this lock while it decides that a session expires, is evicted or is resumed.
    pub(crate) transitions: Mutex<Transitions>,
    /// The last time at which this leader was known to have a quorum.
    pub(crate) last_served: LastServed,
    /// The chunk servers and their latest reports.
    pub(crate) chunk_servers: ChunkServerRegistry,
    /// The chunk servers that may not register.
    pub(crate) refused: RefusedServers,
    /// The repair tasks for the chunk servers.
    pub(crate) repair: RepairTasks,
    /// Blocks that are being deleted.
    pub(crate) collection: Collection,
    /// The bytes of the files in the trash, as its worker last read them.
    pub(crate) trash_bytes: AtomicU64,
    /// What makes entries of the trash expire early, as its worker last found.
    pub(crate) trash_risk: parking_lot::Mutex<TrashRisk>,
    /// The recent results of the account of the space.
    pub(crate) account: super::space::Account,
    /// Backups of the metadata that are being read.
    pub(crate) backups: Backups,
    /// The progress of conversion, which moves each file's blocks to the pool that the file's directory requires.
    pub(crate) conversion: ConversionProgress,
    /// The space below their floor that disks have lent to conversions and defragmentation.
    pub(crate) loans: Loans,
    /// The progress of defragmentation.
    pub(crate) defrag: DefragProgress,
    /// The progress of the snapshot schedules.
    pub(crate) schedules: ScheduleProgress,
    /// Counts the replicas of blocks.
    pub(crate) replica_counter: ReplicaCounter,
    /// A task holds this lock while it changes the owners of partitions, or while it needs the owners to stay
    /// unchanged.
    pub(crate) table_changes: Mutex<()>,
    /// A request holds this lock from planning a change of the placement until it has made the change.
    pub(crate) planned_changes: Mutex<()>,
    /// Wakes the placement worker when the set of disks may have changed.
    pub(crate) disks_changed: Notify,
    /// Detects that the chunk servers' data belongs to another group, in which case this group must not serve requests.
    pub(crate) second_group: SecondGroup,
    /// The changes that clients could not store.
    pub(crate) losses: RecentReports<RecordedLoss>,
    /// The files that clients write through mappings, in turn with other clients.
    pub(crate) shared_mappings: RecentReports<SharedMapping>,
    /// The mounts on which users are stopped.
    pub(crate) stopped: super::stopped_mounts::StoppedMounts,
    /// The runs and errors of the background workers.
    pub(crate) workers: WorkerStatuses,
    closed: watch::Sender<bool>,
}

impl Leader {
    pub(crate) fn new(cluster: ClusterRecord, leases: LeaseTable, reserve: Ledger) -> Self {
        Self {
            access: Access::default(),
            keys: KeyChanges::default(),
            offers: Offers::default(),
            suspended: RwLock::new(None),
            client_releases: ClientReleases::default(),
            client_conditions: ClientConditions::default(),
            sessions: SessionActivity::default(),
            client_names: ClientNames::default(),
            idle_records: IdleRecords::default(),
            table_answers: TableAnswers::default(),
            leases: Leases::new(leases),
            reserve: WriteReserve::new(reserve),
            metadata_space: MetadataRoom::default(),
            load: LoadWatch::default(),
            locks: LockWaits::default(),
            release_checks: ReleaseChecks::default(),
            turns: TurnQueues::default(),
            large_batches: LazyLock::new(LargeBatches::for_this_runtime),
            parked: ParkedRequests::default(),
            transitions: Mutex::default(),
            last_served: LastServed::default(),
            chunk_servers: ChunkServerRegistry::default(),
            refused: RefusedServers::default(),
            repair: RepairTasks::default(),
            collection: Collection::default(),
            trash_bytes: AtomicU64::new(0),
            trash_risk: Default::default(),
            account: Default::default(),
            backups: Backups::default(),
            conversion: ConversionProgress::default(),
            loans: Loans::default(),
            defrag: DefragProgress::default(),
            schedules: ScheduleProgress::default(),
            replica_counter: ReplicaCounter::new(cluster.replicas),
            cluster,
            table_changes: Mutex::new(()),
            planned_changes: Mutex::new(()),
            disks_changed: Notify::new(),
            second_group: SecondGroup::default(),
            losses: RecentReports::default(),
            shared_mappings: RecentReports::default(),
            stopped: Default::default(),
            workers: WorkerStatuses::default(),
            closed: watch::channel(false).0,
        }
    }

    /// Returns the space that the live disks have for background work.
    pub(crate) fn headroom(&self, context: &Context) -> Headroom {
        let reclaimed = self.collection.space().iter().map(|disk| disk.returned_bytes).sum();
        Headroom::reported(
            &self.chunk_servers,
            reclaimed,
            context.options.timings.chunk_timeout,
            context.clock.monotonic(),
        )
    }

    /// Reloads the chunk server records from the state, and wakes the placement worker if the disks have changed.
    pub(crate) fn reload_chunk_servers(&self, context: &Context) -> Result<(), ServiceError> {
        let records = cluster::chunk_servers(&*context.group.view()).map_err(broken)?;
        if self.chunk_servers.update(records, context.clock.monotonic()) {
            self.disks_changed.notify_one();
        }
        Ok(())
    }

    /// Works like [`Self::reload_chunk_servers`] after the registration of one server.
    pub(crate) fn reload_chunk_server(&self, context: &Context, incarnation: Incarnation) -> Result<(), ServiceError> {
        let record = cluster::chunk_server(&*context.group.view(), incarnation).map_err(broken)?;
        match record.is_some_and(|record| self.chunk_servers.add_new(record, context.clock.monotonic())) {
            true => Ok(()),
            false => self.reload_chunk_servers(context),
        }
    }

    /// Signals that this server is no longer the leader.
    fn close(&self) {
        self.closed.send_replace(true);
    }

    /// Returns whether this term is over. The server may be the leader again in a later one.
    pub(crate) fn has_ended(&self) -> bool {
        *self.closed.borrow()
    }

    /// Waits until this server is no longer the leader.
    pub(crate) async fn ended(&self) {
        let mut closed = self.closed.subscribe();
        // `self` owns the sender, so the channel cannot close, and the wait ends only when the value is `true`.
        let _ = closed.wait_for(|closed| *closed).await;
    }
}

/// Holds the leader's state while this server is the leader.
pub(crate) struct CurrentLeader {
    group: Arc<MetadataGroup>,
    leadership: watch::Receiver<Option<u64>>,
    /// The state, and the term for which it was built.
    leader: RwLock<Option<(u64, Arc<Leader>)>>,
}

impl CurrentLeader {
    pub(crate) fn new(group: Arc<MetadataGroup>) -> Self {
        Self { leadership: group.leadership(), group, leader: RwLock::new(None) }
    }

    /// Returns the leader's state, or an error that redirects the caller to the leader or says that access is
    /// suspended.
    pub(crate) fn get(&self) -> Result<Arc<Leader>, ServiceError> {
        let leader = self.get_even_if_suspended()?;
        let reason = leader.suspended.read().clone();
        reason.map_or(Ok(leader), |reason| Err(unavailable(reason)))
    }

    /// Works like [`Self::get`] for the few requests that are served while access is suspended.
    pub(crate) fn get_even_if_suspended(&self) -> Result<Arc<Leader>, ServiceError> {
        let mut current = self.leader.read().clone();
        // The workers' thread clears the state when the term ends, but a hanging disk may be blocking that thread.
        if let Some((_, outdated)) = current.take_if(|(term, _)| *self.leadership.borrow() != Some(*term)) {
            outdated.close();
        }
        current.map(|(_, leader)| leader).ok_or_else(|| {
            let status = self.group.status();
            // This server may already be the leader without having finished its setup. The caller then retries.
            let leader = status.leader.filter(|leader| leader.node != status.member.node);
            ServiceError::NotLeader { leader: leader.map(|member| member.address) }
        })
    }

    /// Returns an error if this server is the leader and the chunk servers follow a newer metadata group.
    pub(crate) fn check_not_superseded(&self) -> Result<(), ServiceError> {
        self.leader.read().as_ref().map_or(Ok(()), |(_, leader)| leader.second_group.check_not_superseded())
    }

    /// Sets or clears the leader's state. Requests that are still waiting on the previous term's state are woken, so
    /// that they can return. Returns whether there was such a state.
    pub(crate) fn set(&self, leader: Option<(u64, Arc<Leader>)>) -> bool {
        let old = std::mem::replace(&mut *self.leader.write(), leader);
        old.inspect(|(_, old)| old.close()).is_some()
    }
}
