//! The state of a cluster as `cairnctl` shows it, as text or as JSON. The data comes from the leader and, for a local
//! cluster, from its processes. The JSON field names are a stable interface (`docs/configuration.md`): fields may be
//! added but never renamed.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::{ChunkStatus, ClusterStatus, LocalStatus, MetadataStatus, NodeState, SessionStatus};
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::maintenance::Maintenance;
use cairn_proto::protocol::metadata_space::MetadataSpace;
use cairn_proto::protocol::progress::MemberProgress;
use cairn_proto::protocol::status_report::{Details, MissingPart};
use cairn_proto::protocol::waiting_work::WorkKind;
use cairn_proto::protocol::weights::{FULL_WEIGHT, Weighed, WeightStatus};
use cairn_proto::protocol::workers::FailingWorker;
use cairn_proto::protocol::write_reserve::ReserveStatus;
use serde::Serialize;

use crate::cluster_report::account::AccountView;
use crate::cluster_report::certificates::{AccessView, CertificateView};
use crate::cluster_report::copies::CopiesView;
use crate::cluster_report::cut_off::CutOffView;
use crate::cluster_report::drains::DrainView;
use crate::cluster_report::gateways::GatewaysView;
use crate::cluster_report::losses::{self, LossView, MappingView};
use crate::cluster_report::may_fail::{self, MayFail, Voter};
use crate::cluster_report::programs::{ProgramView, Programs};
use crate::cluster_report::progress::ProgressView;
use crate::cluster_report::quotas::QuotasView;
use crate::cluster_report::refused_servers::RefusedView;
use crate::cluster_report::repair::RepairView;
use crate::cluster_report::slow_disks::SlowDiskView;
use crate::cluster_report::snapshot_health::SnapshotHealthView;
use crate::cluster_report::snapshots::SnapshotsView;
use crate::cluster_report::space::SpaceView;
use crate::cluster_report::stops::{self, StoppedView};
use crate::cluster_report::stored_data::StoredDataView;
use crate::cluster_report::text::{bytes, table};
use crate::cluster_report::trash::{RiskView, TrashView};
use crate::cluster_report::upgrade::{CheckpointView, RefusedPeerView};
use crate::cluster_report::waiting_work::WaitingView;

/// The state of a cluster. An unknown value is shown as null in JSON and as "?" in text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The cluster's UUID.
    pub cluster: Option<String>,
    /// Name of the leading metadata server.
    pub leader: Option<String>,
    /// The server that most metadata servers follow, if it has given no status.
    #[serde(skip)]
    pub followed: Option<String>,
    /// Raft term.
    pub term: Option<u64>,
    /// Last Raft entry applied by the leader.
    pub applied_index: Option<u64>,
    /// The format of the metadata.
    pub feature_level: Option<u32>,
    /// How far the migration of the metadata is, if the servers wait for one.
    pub migration: Option<String>,
    /// The programs that were recently refused for their protocol.
    pub refused_peers: Option<Vec<RefusedPeerView>>,
    /// Epoch of the partition table.
    pub table_epoch: Option<u64>,
    /// The number of partitions that are moving to other owners.
    pub moving_partitions: Option<u64>,
    /// The replication factor of `/`. An erasure code counts as the factor that tolerates as many failures.
    pub replicas: Option<u8>,
    /// The replication factor of the pool for the writes that other pools do not accept.
    #[serde(skip)]
    pub fallback_replicas: Option<u8>,
    /// The number of blocks with a missing or damaged replica.
    pub under_replicated: Option<u64>,
    /// The replica counts of blocks.
    pub copies: Option<CopiesView>,
    /// The failures that the stored data tolerates.
    pub stored_data: Option<StoredDataView>,
    /// The background work that cannot continue.
    pub waiting_work: Option<Vec<WaitingView>>,
    /// The running chunk servers that may not register.
    pub refused: Option<Vec<RefusedView>>,
    /// The state of repair.
    pub repair: Option<RepairView>,
    /// Whether files can be written.
    pub availability: Option<AvailabilityView>,
    /// The expiry dates of certificates.
    pub certificates: Option<Vec<CertificateView>>,
    /// The revoked servers, and whether the cluster admits only keys that it has recorded.
    pub access: Option<AccessView>,
    /// The space that is reserved for buffered writes. Clients have acknowledged these writes to applications, but have
    /// not committed them yet.
    pub write_reserve: Option<ReserveView>,
    /// How much can be written and what takes the rest.
    pub account: Option<AccountView>,
    /// The disk space that blocks use.
    pub space: Option<SpaceView>,
    /// The space of the metadata.
    #[serde(skip)]
    pub metadata_space: Option<MetadataSpace>,
    /// The snapshots of directories.
    pub snapshots: Option<SnapshotsView>,
    /// The overdue schedules and the received snapshots.
    pub snapshot_health: Option<SnapshotHealthView>,
    /// The leader's workers that keep failing.
    pub failing_workers: Option<Vec<FailingWorker>>,
    /// The trash.
    pub trash: Option<TrashView>,
    /// What makes its entries expire early, now or soon.
    pub trash_risk: Option<RiskView>,
    /// The quotas of directories.
    pub quotas: Option<QuotasView>,
    /// The S3 gateways.
    pub s3: Option<GatewaysView>,
    /// The disks that are much slower than the others.
    pub slow_disks: Option<Vec<SlowDiskView>>,
    /// The changes that clients could not store, newest first.
    pub losses: Option<Vec<LossView>>,
    /// The files that clients write through mappings in turn.
    pub shared_mappings: Option<Vec<MappingView>>,
    /// The mounts on which a loss stops users right now.
    pub stopped: Option<Vec<StoppedView>>,
    /// The servers in maintenance.
    pub maintenance: Option<Vec<Maintenance>>,
    /// The clients that cannot reach running chunk servers.
    pub cut_off: Option<Vec<CutOffView>>,
    /// All servers.
    pub nodes: Vec<NodeReport>,
    /// Mounts of a local cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mounts: Option<Vec<MountReport>>,
    /// The S3 gateway of a local cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<LocalGatewayReport>,
    /// Sessions that the leader knows.
    pub sessions: Vec<SessionReport>,
    /// The software versions of servers and clients.
    #[serde(skip)]
    pub programs: Programs,
    /// The option that selects this cluster in a suggested command, such as `--data DIR`. It may be empty.
    #[serde(skip)]
    pub target: String,
    /// The parts of the report that the leader could not find out.
    pub unknown: Vec<MissingPart>,
    /// The reason why the leader's information is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Whether files can be written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AvailabilityView {
    /// The number of partitions. Zero means that the cluster has no partition table yet.
    pub partitions: u64,
    /// The number of partitions whose writes are blocked because too few of their disks are available.
    pub unwritable_partitions: u64,
    /// The IDs of the chunk servers that own partitions.
    pub owners: Vec<u32>,
}

/// The write reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ReserveView {
    /// The number of bytes that all clients together may reserve, or null until all disks have reported to the leader.
    pub budget_bytes: Option<u64>,
    /// The number of bytes that clients have reserved, including any reservation that a client may still consider
    /// valid.
    pub granted_bytes: u64,
    /// Whether so much of the storage is full that clients no longer buffer writes, and writes may fail with ENOSPC.
    pub full: bool,
    /// The number of clients that have encountered full disks.
    pub full_mounts: u32,
}

/// A server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeReport {
    /// The name of the server.
    pub name: String,
    /// "metadata" or "chunk".
    pub role: &'static str,
    /// "up", "down", "degraded", "learner", "stalled" or "starting".
    pub state: &'static str,
    /// The server's ID in the cluster.
    pub node: Option<u64>,
    /// The address that the server listens on.
    pub address: SocketAddr,
    /// The process ID, if the server is part of a local cluster.
    pub pid: Option<u32>,
    /// Whether this is a metadata server of a local cluster that the group does not list, as after a restore.
    #[serde(skip)]
    pub is_former_member: bool,
    /// The number of Raft log entries by which a metadata server lags.
    pub lag_entries: Option<u64>,
    /// How long the oldest entries of a metadata server have waited.
    #[serde(flatten)]
    pub progress: ProgressView,
    /// How far the server's clock is ahead of the leader's clock, in milliseconds.
    pub clock_skew_ms: Option<i64>,
    /// The server's software version, or null if it has not reported one.
    pub program: Option<ProgramView>,
    /// The free space in a metadata server's data directory, in bytes.
    pub data_free_bytes: Option<u64>,
    /// The size of the file system that contains the data directory, in bytes.
    pub data_capacity_bytes: Option<u64>,
    /// A metadata server's checkpoint.
    pub checkpoint: Option<CheckpointView>,
    /// Whether a metadata server has reported if it has a checkpoint.
    pub checkpoint_known: bool,
    /// A chunk server's failure domain.
    pub failure_domain: Option<String>,
    /// Time since a chunk server's last report.
    pub silent_ms: Option<u64>,
    /// The weight of a chunk server, in percent. Only this percentage of the server's capacity counts when data is
    /// distributed among the servers.
    pub weight_percent: Option<u32>,
    /// The progress of the drain, if the chunk server is draining or drained.
    pub drain: Option<DrainView>,
    /// A chunk server's disks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<DiskView>,
}

/// A disk of a chunk server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DiskView {
    /// The disk's ID in the cluster.
    pub disk: u32,
    /// The capacity of the disk, in bytes.
    pub capacity_bytes: u64,
    /// The free space, in bytes.
    pub free_bytes: u64,
    /// Whether the disk works but has too little free space for a block of the maximum size.
    pub full: bool,
    /// The number of blocks on the disk.
    pub blocks: u64,
    /// The number of damaged blocks that are not repaired yet.
    pub damaged_blocks: u64,
    /// A description of the failure, if the disk has failed.
    pub failure: Option<String>,
    /// The progress of the drain, if the disk is draining or drained.
    pub drain: Option<DrainView>,
}

/// A mount of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MountReport {
    /// The name of the mount.
    pub name: String,
    /// The mount point.
    pub path: PathBuf,
    /// One of "up", "starting", "dead" (the process was killed and left its mount behind) or "down".
    pub state: &'static str,
    /// The process ID of the client.
    pub pid: Option<u32>,
}

/// The S3 gateway of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LocalGatewayReport {
    /// The name of the gateway.
    pub name: String,
    /// The URL at which S3 clients reach the gateway.
    pub endpoint: String,
    /// One of "up", "starting" or "down".
    pub state: &'static str,
    /// The process ID.
    pub pid: Option<u32>,
}

/// A session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SessionReport {
    /// The session ID.
    pub session: u64,
    /// The host name and mount point of the client.
    pub client: String,
    /// The time since the leader last heard from the client.
    pub silent_ms: Option<u64>,
    /// The number of files that the session has open.
    pub open_files: u64,
    /// The client's software version, or null if it has not reported one.
    pub program: Option<ProgramView>,
}

impl Report {
    /// Builds a report from the leader's response.
    pub fn of(status: &ClusterStatus, details: &Details) -> Self {
        let mut nodes: Vec<_> = status.metadata.iter().map(NodeReport::metadata).collect();
        nodes.extend(status.chunk.iter().map(NodeReport::chunk));
        nodes.sort_by(|a, b| (b.role, &a.name, a.node).cmp(&(a.role, &b.name, b.node)));
        let mut sessions: Vec<_> = status.sessions.iter().map(SessionReport::of).collect();
        for member in details.members.iter().flatten() {
            let program = member.program.as_ref().map(ProgramView::of);
            if let Some(session) = member.session {
                sessions
                    .iter_mut()
                    .filter(|known| known.session == session.0)
                    .for_each(|known| known.program = program.clone());
            }
            let is_it = |node: &&mut NodeReport| node.role == member.role.as_str() && node.name == member.name;
            for node in nodes.iter_mut().filter(is_it) {
                node.program = program.clone();
                (node.data_free_bytes, node.data_capacity_bytes) =
                    member.room.map(|room| (room.free_bytes, room.capacity_bytes)).unzip();
            }
        }
        if details.weights.is_none() {
            nodes.iter_mut().for_each(|node| node.weight_percent = None);
        }
        for weight in details.weights.iter().flatten() {
            let is_it = |node: &&mut NodeReport| node.role == "chunk" && Some(&node.name) == weight.server.as_ref();
            nodes.iter_mut().filter(is_it).for_each(|node| node.weigh(weight));
        }
        let leader = status.metadata.iter().find(|server| server.member.node == status.leader);
        let repairable = match &details.redundancy {
            Some(redundancy) => redundancy.blocks_by_copies.iter().skip(1).sum(),
            None => status.under_replicated_blocks,
        };
        let stored_data = details.stored_data.as_ref().map(|data| StoredDataView::of(data, status.replicas));
        let pools = details.stored_data.as_ref().map_or(&[][..], |data| &data.pools);
        let for_shards = stored_data.as_ref().map_or(0, StoredDataView::missing_servers);
        let copying_waits = details.waiting_work.iter().flatten().any(|waiting| waiting.kind == WorkKind::Copying);
        let mut report = Self {
            cluster: Some(status.cluster.to_string()),
            leader: leader.map(|server| server.member.name.clone()),
            followed: None,
            term: Some(status.term),
            applied_index: Some(status.applied_index),
            feature_level: Some(status.feature_level),
            migration: None,
            refused_peers: None,
            table_epoch: Some(status.table.0),
            moving_partitions: Some(status.moving_partitions),
            replicas: Some(details.redundancy.as_ref().map_or(status.replicas, |count| count.replicas)),
            fallback_replicas: Some(status.replicas),
            under_replicated: Some(status.under_replicated_blocks),
            copies: details.redundancy.as_ref().map(|redundancy| CopiesView::of(redundancy).with(pools)),
            stored_data,
            waiting_work: details.waiting_work.as_ref().map(|all| all.iter().map(WaitingView::of).collect()),
            refused: details.refused.as_ref().map(|all| all.iter().map(RefusedView::of).collect()),
            repair: details
                .repair
                .as_ref()
                .map(|outlook| RepairView::of(outlook, repairable).with(for_shards, copying_waits)),
            availability: details.availability.as_ref().map(AvailabilityView::of),
            certificates: details.certificates.as_ref().map(|known| known.iter().map(CertificateView::of).collect()),
            access: details.access.as_ref().map(AccessView::of),
            write_reserve: Some(ReserveView::of(status.write_reserve)),
            account: details.account.as_ref().map(AccountView::of),
            space: details.space.map(|space| SpaceView::of(space).with(details.compression)),
            metadata_space: details.metadata_space,
            snapshots: details.snapshots.map(SnapshotsView::of),
            snapshot_health: details.snapshot_health.as_ref().map(SnapshotHealthView::of),
            failing_workers: details.failing_workers.clone(),
            trash_risk: details.trash_risk.as_ref().map(RiskView::of),
            trash: details.trash.as_ref().map(|trash| TrashView::of(trash).browsable(details.trash_browse)),
            quotas: details.quotas.as_ref().map(QuotasView::of),
            s3: details.catalog.as_ref().map(GatewaysView::of),
            slow_disks: details.slow_disks.as_ref().map(|slow| slow.iter().map(SlowDiskView::of).collect()),
            losses: details.losses.as_ref().map(|losses| losses.iter().map(LossView::of).collect()),
            shared_mappings: details.shared_mappings.as_ref().map(|all| all.iter().map(MappingView::of).collect()),
            stopped: details.stopped.as_ref().map(|all| all.iter().map(StoppedView::of).collect()),
            maintenance: details.maintenance.clone(),
            cut_off: details.conditions.as_ref().map(|conditions| CutOffView::all(status, conditions)),
            nodes,
            mounts: None,
            gateway: None,
            sessions,
            programs: Programs::of(details.members.as_deref().unwrap_or_default()),
            target: String::new(),
            unknown: details.missing.clone(),
            problem: None,
        };
        report.add_progress(details.progress.as_deref().unwrap_or_default());
        if let Some(locals) = &details.locals {
            report.add_locals(locals);
        }
        report
    }

    /// Adds what the metadata servers report about themselves.
    fn add_locals(&mut self, locals: &[LocalStatus]) {
        self.refused_peers = Some(RefusedPeerView::all(locals));
        for node in self.nodes.iter_mut().filter(|node| node.role == "metadata") {
            let Some(local) = locals.iter().find(|local| node.node == Some(local.member.node.0)) else { continue };
            (node.checkpoint, node.checkpoint_known) = (local.upgrade.checkpoint.map(CheckpointView::of), true);
        }
    }

    /// Returns how far the migration is, if a leader is carrying one out.
    pub fn running_migration(&self) -> Option<&str> {
        self.migration.as_deref().filter(|_| self.followed.is_some())
    }

    /// Adds the waits of the metadata servers. A stalled server may answer no heartbeats, but it is not down.
    pub fn add_progress(&mut self, members: &[MemberProgress]) {
        for node in self.nodes.iter_mut().filter(|node| node.role == "metadata") {
            let Some(member) = members.iter().find(|member| node.node == Some(member.node.0)) else { continue };
            node.progress = ProgressView::of(member);
            if node.progress.stall().is_some() && node.state != NodeState::Learner.as_str() {
                node.state = "stalled";
            }
        }
    }

    /// Builds a report for a cluster without a leader, from the local status of each metadata server.
    pub fn without_leader(
        servers: impl IntoIterator<Item = (SocketAddr, Option<LocalStatus>)>,
        problem: String,
    ) -> Self {
        let servers = Vec::from_iter(servers);
        let locals = Vec::from_iter(servers.iter().filter_map(|(_, local)| local.clone()));
        let followers = |leader| locals.iter().filter(|local| local.leader == Some(leader)).count();
        let mut leaders = locals.iter().filter_map(|local| local.leader);
        let leader = leaders.find(|leader| followers(*leader) * 2 > servers.len());
        let own = locals.iter().find(|local| Some(local.member.node) == leader);
        let followed =
            leader.map(|leader| own.map_or_else(|| format!("server {leader}"), |own| own.member.name.clone()));
        // A follower may lag behind a leader that has finished.
        let furthest = own.or_else(|| locals.iter().max_by_key(|local| local.applied_index));
        let migration = furthest.and_then(|local| local.upgrade.migration.clone());
        let nodes = servers.into_iter().map(|(address, local)| match local {
            Some(LocalStatus { member, .. }) => NodeReport {
                state: NodeState::Up.as_str(),
                ..NodeReport::unknown(member.name, "metadata", Some(member.node.0), address)
            },
            None => NodeReport::unknown(address.to_string(), "metadata", None, address),
        });
        let mut report =
            Self { nodes: nodes.collect(), followed, migration, problem: Some(problem), ..Self::default() };
        if !locals.is_empty() {
            report.add_locals(&locals);
        }
        report
    }

    /// Returns a `cairnctl` command for this cluster, in backticks.
    pub(super) fn command(&self, arguments: &str) -> String {
        let space = if self.target.is_empty() { "" } else { " " };
        format!("`cairnctl {arguments}{space}{}`", self.target)
    }

    /// Returns the failures that the cluster tolerates, or `None` if the leader has not reported on the stored data.
    pub(super) fn may_fail(&self) -> Option<MayFail> {
        self.stored_data.as_ref().map(|data| MayFail::of(&self.voters(), data))
    }

    /// Returns the metadata servers that vote. Such a server has no setting for its failure domain, and takes that of
    /// the chunk servers at its IP address. If they do not have exactly one, the address is the domain, except in a
    /// local cluster, whose servers stand for separate machines.
    pub(super) fn voters(&self) -> Vec<Voter> {
        let votes = |node: &&NodeReport| node.role == "metadata" && node.state != "learner" && !node.is_former_member;
        let describe = |server: &NodeReport| {
            let ip = server.address.ip();
            let beside = self.nodes.iter().filter(|node| node.address.ip() == ip);
            let mut domains = beside.filter_map(|node| node.failure_domain.as_ref());
            let domain = match domains.next().filter(|first| domains.all(|other| other == *first)) {
                Some(only) => only.clone(),
                None if ip.is_loopback() => server.name.clone(),
                None => ip.to_string(),
            };
            Voter { name: server.name.clone(), works: server.state == "up", domain }
        };
        self.nodes.iter().filter(votes).map(describe).collect()
    }

    /// Formats only the servers, for `cairnctl node list`.
    pub fn node_list(&self) -> String {
        let mut out = String::new();
        // Writing into a String does not fail.
        let _ = self.write_nodes(&mut out);
        out
    }

    /// Writes what an upgrade has left to do or to keep.
    fn write_upgrade(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(progress) = &self.migration {
            let waits = if self.followed.is_some() { "" } else { "; it waits for a leader" };
            writeln!(f, "migration {}{waits}", Printable(progress))?;
        }
        if self.nodes.iter().any(|node| node.checkpoint.is_some()) {
            writeln!(
                f,
                "rollback  the metadata of the earlier release is kept (docs/operations/upgrade.md, \"Roll back\")"
            )?;
            for node in self.nodes.iter().filter(|node| node.role == "metadata") {
                let absent = if node.checkpoint_known { "no checkpoint" } else { "unknown" };
                let kept = node.checkpoint.map_or_else(|| absent.to_owned(), |checkpoint| checkpoint.to_string());
                writeln!(f, "          {}: {kept}", Printable(&node.name))?;
            }
        }
        self.refused_peers.iter().flatten().try_for_each(|peer| writeln!(f, "refused   {peer}"))
    }

    fn write_nodes(&self, f: &mut dyn fmt::Write) -> fmt::Result {
        let cells =
            |node: &NodeReport| [node.name.clone(), node.role.into(), node.state.into(), node.address.to_string()];
        for (node, line) in self.nodes.iter().zip(table(self.nodes.iter().map(cells), &[])) {
            write!(f, "  {line}")?;
            let mut refused = self.refused.iter().flatten().filter(|_| node.role == "chunk" && node.is_down());
            if let Some(server) = refused.find(|server| server.name == node.name) {
                write!(f, "  runs at {}, but is refused", server.address)?;
            }
            if let Some(pid) = node.pid {
                write!(f, "  pid {pid}")?;
            }
            if let Some(lag) = node.lag_entries {
                write!(f, "  {lag} entries behind")?;
            }
            if let Some(stall) = node.progress.stall() {
                write!(f, "  {}", Printable(&stall))?;
            }
            if let Some(skew) = node.clock_skew_ms {
                write!(f, "  clock {skew:+} ms")?;
            }
            if let Some((free, capacity)) = node.data_free_bytes.zip(node.data_capacity_bytes) {
                write!(f, "  {} of {} free", bytes(free), bytes(capacity))?;
            }
            let working = || node.disks.iter().filter(|disk| disk.failure.is_none());
            if working().next().is_some() {
                let sum = |of: fn(&DiskView) -> u64| working().map(of).sum::<u64>();
                let (free, capacity) = (sum(|d| d.free_bytes), sum(|d| d.capacity_bytes));
                write!(f, "  {} of {} free, {} blocks", bytes(free), bytes(capacity), sum(|d| d.blocks))?;
                match sum(|d| d.damaged_blocks) {
                    0 => {}
                    damaged => write!(f, ", {damaged} damaged")?,
                }
                if node.is_down() {
                    write!(f, " at its last report")?;
                }
            }
            if let Some(drain) = &node.drain {
                write!(f, "  {drain}")?;
            } else if let Some(percent) = node.weight_percent.filter(|percent| *percent < FULL_WEIGHT) {
                write!(f, "  weight {percent}%")?;
            }
            writeln!(f)?;
            for (disk, failure) in node.disks.iter().filter_map(|d| Some((d.disk, d.failure.as_ref()?))) {
                writeln!(f, "    disk {disk} failed: {}", Printable(failure))?;
            }
            for disk in node.full_disks() {
                writeln!(f, "    disk {} is full", disk.disk)?;
            }
            for (disk, drain) in node.disks.iter().filter_map(|d| Some((d.disk, d.drain.as_ref()?))) {
                writeln!(f, "    disk {disk}: {drain}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "?".to_owned());
        let number = |value: Option<u64>| value.map_or_else(|| "?".to_owned(), |value| value.to_string());
        let is_unknown =
            |copies: &CopiesView| !copies.counted && copies.blocks_by_copies.iter().all(|blocks| *blocks == 0);
        writeln!(f, "cluster   {}", text(&self.cluster))?;
        let leader = self.leader.clone().unwrap_or_else(|| "none".to_owned());
        writeln!(
            f,
            "leader    {leader}, term {}, entry {}, feature level {}",
            number(self.term),
            number(self.applied_index),
            number(self.feature_level.map(u64::from))
        )?;
        writeln!(
            f,
            "data      {} replicas, {} blocks under-replicated, table {}, {} partitions moving",
            number(self.replicas.map(u64::from)),
            number(self.under_replicated.filter(|_| !self.copies.as_ref().is_some_and(is_unknown))),
            number(self.table_epoch),
            number(self.moving_partitions)
        )?;
        if let Some(copies) = &self.copies {
            write!(f, "{copies}")?;
        }
        if let Some(data) = &self.stored_data {
            may_fail::write(f, &self.voters(), data)?;
        }
        if let Some(account) = &self.account {
            writeln!(f, "{}", account.line())?;
        }
        if let Some(space) = &self.space {
            write!(f, "{space}")?;
        }
        if let Some(snapshots) = &self.snapshots {
            write!(f, "{snapshots}")?;
        }
        if let Some(health) = &self.snapshot_health {
            write!(f, "{health}")?;
        }
        if let Some(trash) = &self.trash {
            write!(f, "{trash}")?;
        }
        if let Some(quotas) = &self.quotas {
            write!(f, "{quotas}")?;
        }
        if let Some(gateways) = &self.s3 {
            write!(f, "{gateways}")?;
        }
        if let Some(reserve) = &self.write_reserve {
            reserve.write(f)?;
        }
        write!(f, "{}", self.programs)?;
        self.write_upgrade(f)?;
        writeln!(f, "servers")?;
        self.write_nodes(f)?;
        if let Some(mounts) = &self.mounts {
            writeln!(f, "mounts{}", if mounts.is_empty() { "    none" } else { "" })?;
            for mount in mounts {
                let pid = mount.pid.map_or_else(String::new, |pid| format!("  pid {pid}"));
                writeln!(f, "  {}  {:8}  {}{pid}", mount.name, mount.state, Printable(&mount.path.to_string_lossy()))?;
            }
        }
        if let Some(gateway) = &self.gateway {
            let pid = gateway.pid.map_or_else(String::new, |pid| format!("  pid {pid}"));
            writeln!(f, "gateway\n  {}  {:8}  {}{pid}", gateway.name, gateway.state, gateway.endpoint)?;
        }
        let none = if self.leader.is_some() { "  none" } else { "  ?" };
        writeln!(f, "sessions{}", if self.sessions.is_empty() { none } else { "" })?;
        for session in &self.sessions {
            write!(f, "  {}  {}, {} files open", session.session, Printable(&session.client), session.open_files)?;
            match session.silent_ms {
                Some(silent) => writeln!(f, ", last contact {:.1}s ago", silent as f64 / 1000.0)?,
                None => writeln!(f, ", no contact since the leader changed")?,
            }
        }
        stops::write(f, self.stopped.as_deref().unwrap_or_default())?;
        losses::write(f, self.losses.as_deref().unwrap_or_default())?;
        for MissingPart { name, reason } in &self.unknown {
            writeln!(f, "unknown   {}: {}", Printable(name), Printable(reason))?;
        }
        match &self.problem {
            Some(problem) => writeln!(f, "problem   {}", Printable(problem)),
            None => Ok(()),
        }
    }
}

impl ReserveView {
    fn of(status: ReserveStatus) -> Self {
        let ReserveStatus { budget_bytes, granted_bytes, full, full_mounts } = status;
        Self { budget_bytes, granted_bytes, full, full_mounts }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let budget = self.budget_bytes.map_or_else(|| "?".to_owned(), bytes);
        writeln!(f, "reserve   {} of {budget} reserved by clients", bytes(self.granted_bytes))
    }
}

impl AvailabilityView {
    fn of(availability: &Availability) -> Self {
        let Availability { partitions, unwritable_partitions, ref owners, .. } = *availability;
        Self { partitions, unwritable_partitions, owners: owners.iter().map(|owner| owner.0).collect() }
    }
}

impl NodeReport {
    /// Creates the entry for a server whose state is unknown. The server is shown as down.
    pub fn unknown(name: String, role: &'static str, node: Option<u64>, address: SocketAddr) -> Self {
        Self {
            name,
            role,
            state: NodeState::Down.as_str(),
            node,
            address,
            pid: None,
            is_former_member: false,
            lag_entries: None,
            progress: ProgressView::default(),
            clock_skew_ms: None,
            program: None,
            data_free_bytes: None,
            data_capacity_bytes: None,
            checkpoint: None,
            checkpoint_known: false,
            failure_domain: None,
            silent_ms: None,
            weight_percent: None,
            drain: None,
            disks: Vec::new(),
        }
    }

    /// Returns whether the leader has no contact with the server.
    pub(super) fn is_down(&self) -> bool {
        matches!(self.state, "down" | "lost" | "starting")
    }

    /// Returns the server's full disks. If the server is down, its last report is ignored.
    pub(super) fn full_disks(&self) -> impl Iterator<Item = &DiskView> {
        self.disks.iter().filter(|disk| disk.full && !self.is_down())
    }

    /// Applies the reported weight of the server or of one of its disks.
    fn weigh(&mut self, weight: &WeightStatus) {
        match &weight.of {
            Weighed::Server(_) => (self.weight_percent, self.drain) = (Some(weight.percent), DrainView::of(weight)),
            Weighed::Disk(number) => {
                let disks = self.disks.iter_mut().filter(|disk| disk.disk == number.0);
                disks.for_each(|disk| disk.drain = DrainView::of(weight));
            }
        }
    }

    fn metadata(status: &MetadataStatus) -> Self {
        let member = &status.member;
        Self {
            state: status.state.as_str(),
            lag_entries: status.lag_entries,
            clock_skew_ms: status.clock_skew_ms,
            ..Self::unknown(member.name.clone(), "metadata", Some(member.node.0), member.address)
        }
    }

    fn chunk(status: &ChunkStatus) -> Self {
        let disks = status.disks.iter().map(|disk| DiskView {
            disk: disk.disk.0,
            capacity_bytes: disk.capacity_bytes,
            free_bytes: disk.free_bytes,
            full: disk.failure.is_none() && disk.free_bytes < MAX_BLOCK_BYTES as u64,
            blocks: disk.blocks,
            damaged_blocks: disk.damaged_blocks,
            failure: disk.failure.clone(),
            drain: None,
        });
        Self {
            state: status.state.as_str(),
            failure_domain: Some(status.failure_domain.clone()),
            weight_percent: Some(FULL_WEIGHT),
            silent_ms: status.silent_ms,
            disks: disks.collect(),
            ..Self::unknown(status.name.clone(), "chunk", Some(u64::from(status.node.0)), status.address)
        }
    }
}

impl SessionReport {
    fn of(status: &SessionStatus) -> Self {
        Self {
            session: status.session.0,
            client: status.client.clone(),
            silent_ms: status.silent_ms,
            open_files: status.open_files,
            program: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_report::text::json_text;
    use cairn_proto::ids::{ChunkNodeId, DiskId};
    use cairn_proto::protocol::chunk_control::DiskReport;

    #[test]
    fn a_disk_is_full_when_the_largest_block_does_not_fit() {
        let is_full = |free_bytes, failure: Option<&str>| {
            let disk = DiskReport {
                disk: DiskId(1),
                capacity_bytes: 1 << 30,
                free_bytes,
                reserve_bytes: 0,
                room_bytes: free_bytes,
                file_system: 0,
                blocks: 0,
                damaged_blocks: 0,
                failure: failure.map(str::to_owned),
            };
            let status = ChunkStatus {
                node: ChunkNodeId(1),
                name: "chunk1".to_owned(),
                address: SocketAddr::from(([127, 0, 0, 1], 7101)),
                failure_domain: String::new(),
                state: NodeState::Up,
                silent_ms: None,
                disks: vec![disk],
            };
            NodeReport::chunk(&status).disks[0].full
        };
        let largest = MAX_BLOCK_BYTES as u64;
        assert_eq!([is_full(largest - 1, None), is_full(largest, None), is_full(0, Some("EIO"))], [true, false, false]);
    }

    #[test]
    fn a_dead_cluster_has_a_null_leader_in_json() {
        let address = SocketAddr::from(([127, 0, 0, 1], 7001));
        let report = Report {
            nodes: vec![NodeReport::unknown("meta1".to_owned(), "metadata", Some(1), address)],
            mounts: Some(Vec::new()),
            ..Report::default()
        };
        let json: serde_json::Value = serde_json::from_str(&json_text(&report)).unwrap();
        assert!(json["leader"].is_null() && json["under_replicated"].is_null());
        assert_eq!(json["nodes"][0]["state"], "down");
        assert_eq!(json["nodes"][0]["address"], "127.0.0.1:7001");
        assert!(json["mounts"].as_array().unwrap().is_empty());
        assert!(report.to_string().contains("leader    none") && report.to_string().contains("sessions  ?"));
    }
}
