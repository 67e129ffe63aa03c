//! The details that the leader provides in addition to the basic status. Each detail is fetched with a separate
//! request, because a leader of an older version supports only some of the requests.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::access_list::AccessStatus;
use cairn_proto::protocol::account::SpaceAccount;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::block_report::SpaceReport;
use cairn_proto::protocol::catalog::{CatalogRequest, CatalogSummary};
use cairn_proto::protocol::certificates::CertificateStatus;
use cairn_proto::protocol::classes::{Compression, StoredData};
use cairn_proto::protocol::client_condition::ClientCondition;
use cairn_proto::protocol::losses::{RecordedLoss, SharedMapping};
use cairn_proto::protocol::maintenance::Maintenance;
use cairn_proto::protocol::metadata_space::MetadataSpace;
use cairn_proto::protocol::programs::Member;
use cairn_proto::protocol::progress::MemberProgress;
use cairn_proto::protocol::quotas::{QuotaRequest, QuotaSummary};
use cairn_proto::protocol::redundancy::Redundancy;
use cairn_proto::protocol::refused_servers::RefusedServer;
use cairn_proto::protocol::repair::RepairOutlook;
use cairn_proto::protocol::slow_disks::SlowDisk;
use cairn_proto::protocol::snapshot_health::SnapshotHealth;
use cairn_proto::protocol::snapshots::{SnapshotRequest, SnapshotSummary};
use cairn_proto::protocol::stops::StoppedMount;
use cairn_proto::protocol::trash::{TrashAdminRequest, TrashSummary};
use cairn_proto::protocol::trash_risk::TrashRisk;
use cairn_proto::protocol::waiting_work::WaitingWork;
use cairn_proto::protocol::weights::WeightStatus;
use cairn_proto::protocol::workers::FailingWorker;
use cairn_proto::typed;

/// The reason why a detail is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingDetail {
    /// The leader does not provide it, for example because the leader is too old.
    Unsupported,
    /// The leader has not answered.
    Unanswered,
}

/// The details beyond the basic status. A field is `None` if the leader is too old to provide it or does not respond in
/// time.
#[derive(Debug, Default)]
pub struct Details {
    /// The replica counts of blocks.
    pub redundancy: Option<Redundancy>,
    /// How much can be written, and what takes the rest.
    pub account: Option<SpaceAccount>,
    /// The expiry dates of certificates.
    pub certificates: Option<Vec<CertificateStatus>>,
    /// The disk space that blocks use.
    pub space: Option<SpaceReport>,
    /// The space of the metadata.
    pub metadata_space: Option<MetadataSpace>,
    /// What compression saves.
    pub compression: Option<Compression>,
    /// The disks that slow down writes.
    pub slow_disks: Option<Vec<SlowDisk>>,
    /// Whether files can be written.
    pub availability: Option<Availability>,
    /// The software versions of servers and clients.
    pub members: Option<Vec<Member>>,
    /// How long the oldest entries of the metadata servers have waited.
    pub progress: Option<Vec<MemberProgress>>,
    /// The chunk servers and disks whose weight is reduced.
    pub weights: Option<Vec<WeightStatus>>,
    /// The revoked servers, and whether the cluster admits only keys that it has recorded.
    pub access: Option<AccessStatus>,
    /// What the repair of missing replicas is waiting for.
    pub repair: Option<RepairOutlook>,
    /// The running chunk servers that may not register.
    pub refused: Option<Vec<RefusedServer>>,
    /// The snapshots of directories, and what they retain.
    pub snapshots: Option<SnapshotSummary>,
    /// What the trash holds.
    pub trash: Option<TrashSummary>,
    /// Whether mounts show `.cairn-trash`.
    pub is_trash_browsable: Option<bool>,
    /// What makes entries of the trash expire early.
    pub trash_risk: Option<TrashRisk>,
    /// The quotas of directories.
    pub quotas: Option<QuotaSummary>,
    /// The S3 gateways and the size of their catalog.
    pub catalog: Option<CatalogSummary>,
    /// The changes that clients could not store.
    pub losses: Option<Vec<RecordedLoss>>,
    /// The files that clients write through mappings, in turn with other clients.
    pub shared_mappings: Option<Vec<SharedMapping>>,
    /// The mounts on which a loss stops users.
    pub stopped: Option<Vec<StoppedMount>>,
    /// The servers in maintenance.
    pub maintenance: Option<Vec<Maintenance>>,
    /// The chunk servers that clients cannot reach, and the clients' rate limits.
    pub conditions: Option<Vec<(SessionId, ClientCondition)>>,
    /// The overdue schedules, and the directories that receive snapshots.
    pub snapshot_health: Option<SnapshotHealth>,
    /// The leader's workers that keep failing.
    pub failing_workers: Option<Vec<FailingWorker>>,
    /// The failures that the stored data tolerates.
    pub stored_data: Option<StoredData>,
    /// The background work that cannot continue.
    pub waiting_work: Option<Vec<WaitingWork>>,
    /// The number of requests that the leader has not answered.
    pub unanswered: u64,
}

impl Details {
    /// Fetches all details concurrently. `ask` sends one request to the leader.
    pub async fn ask<F: Future<Output = Result<AdminReply, MissingDetail>>>(ask: impl Fn(AdminRequest) -> F) -> Self {
        let (mut all, asker) = (Self::default(), Asker { ask, unanswered: AtomicU64::new(0) });
        tokio::join!(
            fetch(&asker, typed!(AdminRequest::Redundancy), &mut all.redundancy),
            fetch(&asker, typed!(AdminRequest::Account), &mut all.account),
            fetch(&asker, typed!(AdminRequest::Certificates), &mut all.certificates),
            fetch(&asker, typed!(AdminRequest::Space), &mut all.space),
            fetch(&asker, typed!(AdminRequest::MetadataSpace), &mut all.metadata_space),
            fetch(&asker, typed!(AdminRequest::Compression), &mut all.compression),
            fetch(&asker, typed!(AdminRequest::SlowDisks), &mut all.slow_disks),
            fetch(&asker, typed!(AdminRequest::Availability { without: Vec::new() }), &mut all.availability),
            fetch(&asker, typed!(AdminRequest::Members), &mut all.members),
            fetch(&asker, typed!(AdminRequest::GroupProgress), &mut all.progress),
            fetch(&asker, typed!(AdminRequest::Weights), &mut all.weights),
            fetch(&asker, typed!(AdminRequest::AccessStatus), &mut all.access),
            fetch(&asker, typed!(AdminRequest::RepairOutlook), &mut all.repair),
            fetch(&asker, typed!(AdminRequest::RefusedServers), &mut all.refused),
            fetch(&asker, typed!(SnapshotRequest::Summary), &mut all.snapshots),
            fetch(&asker, typed!(QuotaRequest::Summary), &mut all.quotas),
            fetch(&asker, typed!(TrashAdminRequest::Summary), &mut all.trash),
            fetch(&asker, typed!(TrashAdminRequest::Browsable), &mut all.is_trash_browsable),
            fetch(&asker, typed!(AdminRequest::TrashRisk), &mut all.trash_risk),
            fetch(&asker, typed!(CatalogRequest::Summary), &mut all.catalog),
            fetch(&asker, typed!(AdminRequest::Losses), &mut all.losses),
            fetch(&asker, typed!(AdminRequest::SharedMappings), &mut all.shared_mappings),
            fetch(&asker, typed!(AdminRequest::Stops), &mut all.stopped),
            fetch(&asker, typed!(AdminRequest::Maintenance), &mut all.maintenance),
            fetch(&asker, typed!(AdminRequest::ClientConditions), &mut all.conditions),
            fetch(&asker, typed!(AdminRequest::SnapshotHealth), &mut all.snapshot_health),
            fetch(&asker, typed!(AdminRequest::StoredData), &mut all.stored_data),
            fetch(&asker, typed!(AdminRequest::WaitingWork), &mut all.waiting_work),
            fetch(&asker, typed!(AdminRequest::FailingWorkers), &mut all.failing_workers)
        );
        Self { unanswered: asker.unanswered.load(Ordering::Relaxed), ..all }
    }
}

/// Sends the requests, and counts those that get no usable answer.
struct Asker<A> {
    ask: A,
    unanswered: AtomicU64,
}

async fn fetch<T, F: Future<Output = Result<AdminReply, MissingDetail>>>(
    asker: &Asker<impl Fn(AdminRequest) -> F>,
    request: Typed<AdminRequest, T>,
    detail: &mut Option<T>,
) {
    let reply = (asker.ask)(request.message).await;
    let found = reply.and_then(|reply| request.expected.of(reply).or(Err(MissingDetail::Unanswered)));
    asker.unanswered.fetch_add(matches!(found, Err(MissingDetail::Unanswered)).into(), Ordering::Relaxed);
    *detail = found.ok();
}
