//! What a leader keeps in memory for one leadership. Nothing here is replicated and nothing must
//! be: a new leader starts all timers anew, learns the rest from the next reports, and finds the
//! work of repair in the state.

use std::sync::Arc;

use cairn_common::protocol::ServiceError;
use parking_lot::RwLock;
use tokio::sync::{Mutex, Notify, watch};

use super::access::Access;
use super::backups::Backups;
use super::chunk_server_registry::ChunkServerRegistry;
use super::collection::Collection;
use super::context::{Context, broken};
use super::conversion_progress::ConversionProgress;
use super::key_changes::KeyChanges;
use super::leases::Leases;
use super::lock_waits::LockWaits;
use super::mount_programs::MountPrograms;
use super::redundancy::CopyCounter;
use super::release_checks::ReleaseChecks;
use super::repair_tasks::RepairTasks;
use super::reserve::WriteReserve;
use super::second_group::SecondGroup;
use super::session_activity::SessionActivity;
use crate::lease::LeaseTable;
use crate::namespace::cluster::{self, ClusterRecord};
use crate::raft::MetadataGroup;
use crate::write_reserve::Ledger;

/// Memory of one leadership.
pub(crate) struct Leader {
    /// What the cluster is.
    pub(crate) cluster: ClusterRecord,
    /// What certificates open, and whose sessions are.
    pub(crate) access: Access,
    /// Orders the changes of the access list.
    pub(crate) keys: KeyChanges,
    /// Which programs mounts run.
    pub(crate) mount_programs: MountPrograms,
    /// When sessions last sent a request.
    pub(crate) sessions: SessionActivity,
    /// Leases of mounts, and recalls.
    pub(crate) leases: Leases,
    /// What mounts may acknowledge before it is committed.
    pub(crate) reserve: WriteReserve,
    /// Mounts that wait for locks.
    pub(crate) locks: LockWaits,
    /// Clients that are being asked whether they still hold a lock.
    pub(crate) release_checks: ReleaseChecks,
    /// Chunk servers and what they reported.
    pub(crate) chunk_servers: ChunkServerRegistry,
    /// Work for chunk servers.
    pub(crate) repair: RepairTasks,
    /// Blocks that are being deleted.
    pub(crate) collection: Collection,
    /// Backups of the metadata that are being read.
    pub(crate) backups: Backups,
    /// How far blocks have come to the pools of their folders.
    pub(crate) conversion: ConversionProgress,
    /// How many copies blocks have.
    pub(crate) copies: CopyCounter,
    /// Held by whoever changes rows of the partition table, or needs them to stay as they are.
    pub(crate) table_changes: Mutex<()>,
    /// Wakes the placement task: the set of disks may have changed.
    pub(crate) disks_changed: Notify,
    /// Whether this group must serve nobody.
    pub(crate) second_group: SecondGroup,
    closed: watch::Sender<bool>,
}

impl Leader {
    pub(crate) fn new(cluster: ClusterRecord, leases: LeaseTable, reserve: Ledger) -> Self {
        Self {
            access: Access::default(),
            keys: KeyChanges::default(),
            mount_programs: MountPrograms::default(),
            sessions: SessionActivity::default(),
            leases: Leases::new(leases),
            reserve: WriteReserve::new(reserve),
            locks: LockWaits::default(),
            release_checks: ReleaseChecks::default(),
            chunk_servers: ChunkServerRegistry::default(),
            repair: RepairTasks::default(),
            collection: Collection::default(),
            backups: Backups::default(),
            conversion: ConversionProgress::default(),
            copies: CopyCounter::new(cluster.replicas),
            cluster,
            table_changes: Mutex::new(()),
            disks_changed: Notify::new(),
            second_group: SecondGroup::default(),
            closed: watch::channel(false).0,
        }
    }

    /// Takes the state's records of chunk servers in, and wakes the placement if disks came or went.
    pub(crate) fn reload_chunk_servers(&self, context: &Context) -> Result<(), ServiceError> {
        let records = {
            let view = context.group.view();
            cluster::chunk_servers(&*view).map_err(broken)?
        };
        if self.chunk_servers.update(records, context.clock.monotonic()) {
            self.disks_changed.notify_one();
        }
        Ok(())
    }

    /// The leadership is over.
    fn close(&self) {
        self.closed.send_replace(true);
    }

    /// Returns when the leadership is over.
    pub(crate) async fn ended(&self) {
        let mut closed = self.closed.subscribe();
        // The sender lives in self, so the wait ends only with `true`.
        let _ = closed.wait_for(|closed| *closed).await;
    }
}

/// The current leadership, if this server leads.
pub(crate) struct CurrentLeader {
    group: Arc<MetadataGroup>,
    leader: RwLock<Option<Arc<Leader>>>,
}

impl CurrentLeader {
    pub(crate) fn new(group: Arc<MetadataGroup>) -> Self {
        Self { group, leader: RwLock::new(None) }
    }

    /// The memory of the leadership, or a redirection.
    pub(crate) fn get(&self) -> Result<Arc<Leader>, ServiceError> {
        self.leader.read().clone().ok_or_else(|| {
            let status = self.group.status();
            // This server may lead already but not have set up yet: the caller asks again.
            let leader = status.leader.filter(|leader| leader.node != status.member.node);
            ServiceError::NotLeader { leader: leader.map(|member| member.address) }
        })
    }

    /// Returns an error if this server leads a group that the chunk servers have left.
    pub(crate) fn check_not_superseded(&self) -> Result<(), ServiceError> {
        self.leader.read().as_ref().map_or(Ok(()), |leader| leader.second_group.check_not_superseded())
    }

    /// Begins or ends a leadership; requests that wait under the old one return.
    pub(crate) fn set(&self, leader: Option<Arc<Leader>>) {
        let old = std::mem::replace(&mut *self.leader.write(), leader);
        if let Some(old) = old {
            old.close();
        }
    }
}
