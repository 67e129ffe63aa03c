//! The machine of a simulated metadata server: the state that survives crashes, and the server's startup. The
//! production Raft group, service and namespace run on an in-memory log and state that lose unsynced data.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_meta::lease::LeaseRules;
use cairn_meta::raft::memory_log::{Bug, LogDisk};
use cairn_meta::raft::{GroupOptions, GroupTimings, MetadataGroup, StateMachineLogic};
use cairn_meta::service::in_memory::{Disks, Server, member};
use cairn_meta::service::{DataDirectory, ServiceOptions, ServiceTimings};
use cairn_net::transport::{RequestHandler, Transport};
use cairn_proto::limits::{EXCLUSIVE_LEASE, SESSION_TIMEOUT};
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::programs::DataRoom;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::clock::MachineClock;
use crate::layout::{CLUSTER, PARTITIONS, REPLICAS};
use crate::network::{Network, Node, address_of};
use crate::planted::Planted;
use crate::planted_clock::with_own_clock;
use crate::planted_past::forgetful;
use crate::planted_service::PlantedService;
use crate::state_disk::StateDisk;

/// The machine of one metadata server.
pub(crate) struct MetadataHost {
    node: Node,
    data: PathBuf,
    pub(crate) state: StateDisk,
    pub(crate) log: Arc<LogDisk>,
    /// The server's identity, as its data directory records it.
    member: MetadataMember,
    /// The initial members of the group. The list is empty for a server that joins an existing group.
    first_members: Vec<MetadataMember>,
    /// All machines with metadata servers.
    servers: Vec<SocketAddr>,
    running: Arc<Running>,
    planted: Option<Planted>,
    timings: ServiceTimings,
}

/// The state of the running process.
#[derive(Default)]
struct Running {
    group: Mutex<Option<Arc<MetadataGroup>>>,
    /// The reason why the server has exited on its own.
    exit: Mutex<Option<String>>,
    /// The space that the disk reports, which outlasts the process.
    room: Arc<Mutex<Option<DataRoom>>>,
}

/// Returns the members of the group, which are the machines `0..count`.
pub(crate) fn members(count: usize) -> Vec<MetadataMember> {
    (0..count).map(|node| member(node as u64 + 1, address_of(node))).collect()
}

impl MetadataHost {
    /// Creates one of `count` empty machines. Raft snapshots are stored in files below `folder`.
    pub(crate) fn new(
        node: Node,
        count: usize,
        folder: &Path,
        dice: StdRng,
        timings: ServiceTimings,
        planted: Option<Planted>,
    ) -> Self {
        let dice = Mutex::new(dice);
        let sync_time = Arc::new(move || {
            let mut dice = dice.lock();
            let slow = dice.random_bool(0.01);
            Duration::from_micros(if slow { dice.random_range(5_000..60_000) } else { dice.random_range(100..2_500) })
        });
        let first_members = members(count);
        Self {
            node,
            data: folder.join(format!("meta{}", node + 1)),
            state: StateDisk::new(planted == Some(Planted::SnapshotWithoutSlots)),
            log: match planted {
                Some(Planted::LogAckBeforeSync) => LogDisk::with_bug(sync_time, Bug::AcknowledgesEarly),
                Some(Planted::LogTrustsCache) => LogDisk::with_bug(sync_time, Bug::TrustsCache),
                _ => LogDisk::new(sync_time),
            },
            member: first_members[node].clone(),
            first_members,
            servers: (0..count).map(address_of).collect(),
            running: Arc::default(),
            planted,
            timings,
        }
    }

    /// Returns the Raft group, if the server is running.
    pub(crate) fn group(&self) -> Option<Arc<MetadataGroup>> {
        self.running.group.lock().clone()
    }

    /// Returns the reason if the server has exited on its own since the last call.
    pub(crate) fn exit(&self) -> Option<String> {
        self.running.exit.lock().take()
    }

    /// Sets the space that the server finds on its disk.
    pub(crate) fn set_room(&self, room: DataRoom) {
        *self.running.room.lock() = Some(room);
    }

    pub(crate) fn member(&self) -> &MetadataMember {
        &self.member
    }

    /// Detaches a process that is about to end, so that its remaining writes do not reach the log.
    pub(crate) fn detach(&self) {
        self.log.detach();
    }

    /// Simulates a crash. The state has no write-ahead log of its own, so it reverts to its last flush. The Raft log
    /// stays complete, except that with `power` some or all of its unsynced entries are lost.
    pub(crate) fn crash(&mut self, power: bool, dice: &mut StdRng) {
        match power {
            false => self.log.restart(),
            true if dice.random_bool(0.5) => self.log.crash(0),
            true => self.log.crash(dice.random_range(0..=self.log.unsynced())),
        }
        self.state.crash();
    }

    /// Drops the reference to the ending process's Raft group.
    pub(crate) fn forget_process(&self) {
        let group = self.running.group.lock().take();
        drop(group);
    }

    /// Wipes the disks of a stopped server and formats its data directory again, either with the original command or as
    /// the member `new`, which joins the group.
    pub(crate) fn format(&mut self, new: Option<MetadataMember>) {
        self.log.wipe();
        self.state.wipe();
        // The directory does not exist if the server never ran.
        drop(std::fs::remove_dir_all(&self.data));
        if let Some(new) = new {
            self.member = new;
            self.first_members.clear();
        }
    }

    /// Returns the server's task, which runs until its runtime is dropped or the server exits.
    pub(crate) fn start(
        &self,
        network: Arc<Network>,
        transport: Arc<dyn Transport>,
        life: u64,
        logic: Arc<dyn StateMachineLogic>,
    ) -> impl Future<Output = ()> + Send + 'static {
        let (node, running, planted) = (self.node, self.running.clone(), self.planted);
        let group = GroupOptions {
            data: self.data.clone(),
            cluster: CLUSTER,
            member: self.member.clone(),
            initial_members: self.first_members.clone(),
            servers: self.servers.clone(),
            transport: match planted {
                Some(Planted::PastForgotten) => forgetful(transport, members(self.servers.len())),
                Some(Planted::ClocksNotCompared) => with_own_clock(transport),
                _ => transport,
            },
            clock: Arc::new(MachineClock),
            logic,
            timings: group_timings(planted),
        };
        let timings = self.timings.clone();
        let service = ServiceOptions {
            cluster: CLUSTER,
            partitions: PARTITIONS,
            replicas: REPLICAS,
            trash_keep_s: Some(0),
            timings,
        };
        let disks = Disks { log: self.log.clone(), state: self.state.opener() };
        let serve = async move {
            let Server { group, service } = disks.start(group, service).await.map_err(|error| error.to_string())?;
            *running.group.lock() = Some(group.clone());
            let room = running.room.clone();
            service.report_free_space(DataDirectory::measured_by(move || *room.lock()));
            let mut failure = group.failure();
            let service: Arc<dyn RequestHandler> = match planted {
                Some(planted) => PlantedService::start(service, group, planted),
                None => {
                    drop(group);
                    service
                }
            };
            network.serve(node, life, service);
            match failure.wait_for(Option::is_some).await {
                Ok(reason) => Err::<(), String>(reason.clone().unwrap_or_default()),
                Err(_) => Err("the group is gone".to_owned()),
            }
        };
        let running = self.running.clone();
        async move {
            if let Err(reason) = serve.await {
                tracing::info!(%reason, "the server exits");
                *running.exit.lock() = Some(reason);
            }
        }
    }
}

/// Returns the production timings, but with early and frequent Raft snapshots.
fn group_timings(planted: Option<Planted>) -> GroupTimings {
    let mut timings = GroupTimings::default();
    if planted == Some(Planted::NoWaitAfterFailover) {
        // The wait after a failover matters only if an election finishes before the leases expire.
        let [heartbeat, election_min, election_max] = [40, 120, 200].map(Duration::from_millis);
        timings = GroupTimings { heartbeat, election_min, election_max, ..timings };
    }
    GroupTimings {
        propose_timeout: Duration::from_secs(5),
        snapshot_entries: 150,
        keep_entries: 30,
        retained_bytes: 12 << 10,
        flush_interval: Duration::from_secs(2),
        ..timings
    }
}

/// Returns the production timings, but with shorter timeouts for silent sessions, idle exclusive leases and silent
/// chunk servers. With `is_patient`, sessions and exclusive leases last as long as in production. The lease timeout
/// is always the shortest possible one, so that the absences of a run exceed it.
pub(crate) fn service_timings(shared: Duration, is_patient: bool, defrag_delay: Duration) -> ServiceTimings {
    let (session_timeout, exclusive) = match is_patient {
        true => (SESSION_TIMEOUT, EXCLUSIVE_LEASE),
        false => (Duration::from_secs(4), Duration::from_secs(3)),
    };
    ServiceTimings {
        session_timeout,
        lease_timeout: exclusive,
        leases: LeaseRules { shared, exclusive, recall_timeout: shared / 3, ..LeaseRules::default() },
        table_spread: Duration::from_secs(4),
        chunk_lost: Duration::from_secs(8),
        inventory_interval: Duration::from_secs(4),
        orphan_age: Duration::from_secs(4),
        defrag_delay,
        ..ServiceTimings::default()
    }
}
