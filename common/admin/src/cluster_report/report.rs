//! The state of a cluster as `cairnctl` shows it, as text or as JSON. The data comes from the leader and, for a local
//! cluster, from its processes. The JSON field names are a stable interface (`docs/configuration.md`): fields may be
//! added but never renamed.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_proto::protocol::admin::{ClusterStatus, LocalStatus, NodeState, SessionStatus};
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::maintenance::Maintenance;
use cairn_proto::protocol::metadata_space::MetadataSpace;
use cairn_proto::protocol::progress::MemberProgress;
use cairn_proto::protocol::status_report::{Details, MissingPart};
use cairn_proto::protocol::waiting_work::WorkKind;
use cairn_proto::protocol::workers::FailingWorker;
use cairn_proto::protocol::write_reserve::ReserveStatus;
use serde::Serialize;

use crate::cluster_report::account::AccountView;
use crate::cluster_report::certificates::{AccessView, CertificateView};
use crate::cluster_report::copies::CopiesView;
use crate::cluster_report::cut_off::CutOffView;
use crate::cluster_report::gateways::GatewaysView;
use crate::cluster_report::losses::{LossView, MappingView};
use crate::cluster_report::may_fail::{MayFail, Voter};
use crate::cluster_report::nodes::NodeReport;
use crate::cluster_report::programs::{ProgramView, Programs};
use crate::cluster_report::progress::ProgressView;
use crate::cluster_report::quotas::QuotasView;
use crate::cluster_report::refused_servers::RefusedView;
use crate::cluster_report::repair::RepairView;
use crate::cluster_report::slow_disks::SlowDiskView;
use crate::cluster_report::snapshot_health::SnapshotHealthView;
use crate::cluster_report::snapshots::SnapshotsView;
use crate::cluster_report::space::SpaceView;
use crate::cluster_report::stops::StoppedView;
use crate::cluster_report::stored_data::StoredDataView;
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
    /// The time for which the client has kept another waiting for a lease, or null if that is within the lease timeout.
    pub blocking_ms: Option<u64>,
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
}

impl ReserveView {
    fn of(status: ReserveStatus) -> Self {
        let ReserveStatus { budget_bytes, granted_bytes, full, full_mounts } = status;
        Self { budget_bytes, granted_bytes, full, full_mounts }
    }
}

impl AvailabilityView {
    fn of(availability: &Availability) -> Self {
        let Availability { partitions, unwritable_partitions, ref owners, .. } = *availability;
        Self { partitions, unwritable_partitions, owners: owners.iter().map(|owner| owner.0).collect() }
    }
}

impl SessionReport {
    fn of(status: &SessionStatus) -> Self {
        Self {
            session: status.session.0,
            client: status.client.clone(),
            silent_ms: status.silent_ms,
            open_files: status.open_files,
            blocking_ms: status.blocking_ms,
            program: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_report::text::json_text;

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
