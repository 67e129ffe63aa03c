//! The details that `cairnctl status` and the status page show in addition to the basic status. These types are part of
//! the `Admin` service.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::access_list::AccessStatus;
use super::account::SpaceAccount;
use super::availability::Availability;
use super::block_report::SpaceReport;
use super::catalog::CatalogSummary;
use super::certificates::CertificateStatus;
use super::classes::{Compression, StoredData};
use super::client_condition::ClientCondition;
use super::cluster_status::LocalStatus;
use super::losses::{RecordedLoss, SharedMapping};
use super::maintenance::Maintenance;
use super::metadata_space::MetadataSpace;
use super::programs::Member;
use super::progress::MemberProgress;
use super::quotas::QuotaSummary;
use super::redundancy::Redundancy;
use super::refused_servers::RefusedServer;
use super::repair::RepairOutlook;
use super::slow_disks::SlowDisk;
use super::snapshot_health::SnapshotHealth;
use super::snapshots::SnapshotSummary;
use super::stops::StoppedMount;
use super::trash::TrashSummary;
use super::trash_risk::TrashRisk;
use super::waiting_work::WaitingWork;
use super::weights::WeightStatus;
use super::workers::FailingWorker;
use crate::ids::SessionId;

/// Returns how long a caller waits for a report whose parts have this timeout. The margin lets the other parts arrive
/// if one of them hangs.
pub fn reply_timeout(part_timeout: Duration) -> Duration {
    part_timeout + part_timeout / 4
}

/// A part of the report that the leader could not find out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingPart {
    /// The name of its field in [`Details`].
    pub name: String,
    /// The cause.
    pub reason: String,
}

/// The details beyond the basic status. A field that is `None` is unknown, and is listed in `missing`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Details {
    /// What the metadata servers that respond report about themselves.
    pub locals: Option<Vec<LocalStatus>>,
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
    pub trash_browse: Option<bool>,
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
    /// The parts that are unknown.
    pub missing: Vec<MissingPart>,
}
