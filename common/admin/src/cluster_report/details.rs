//! The details that the leader provides in addition to the basic status. Each detail is fetched with a separate
//! request, because a leader of an older version supports only some of the requests.

use cairn_proto::protocol::access_list::AccessStatus;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::block_report::SpaceReport;
use cairn_proto::protocol::catalog::{CatalogReply, CatalogRequest, CatalogSummary};
use cairn_proto::protocol::certificates::CertificateStatus;
use cairn_proto::protocol::losses::RecordedLoss;
use cairn_proto::protocol::programs::Member;
use cairn_proto::protocol::quotas::{QuotaReply, QuotaRequest, QuotaSummary};
use cairn_proto::protocol::redundancy::Redundancy;
use cairn_proto::protocol::repair::RepairOutlook;
use cairn_proto::protocol::slow_disks::SlowDisk;
use cairn_proto::protocol::snapshots::{SnapshotReply, SnapshotRequest, SnapshotSummary};
use cairn_proto::protocol::weights::WeightStatus;

/// The details beyond the basic status. A field is `None` if the leader is too old to provide it or does not respond in
/// time.
#[derive(Debug, Default)]
pub struct Details {
    /// The replica counts of blocks.
    pub redundancy: Option<Redundancy>,
    /// The expiry dates of certificates.
    pub certificates: Option<Vec<CertificateStatus>>,
    /// The disk space that blocks use.
    pub space: Option<SpaceReport>,
    /// The disks that slow down writes.
    pub slow_disks: Option<Vec<SlowDisk>>,
    /// Whether files can be written.
    pub availability: Option<Availability>,
    /// The software versions of servers and clients.
    pub members: Option<Vec<Member>>,
    /// The chunk servers and disks whose weight is reduced.
    pub weights: Option<Vec<WeightStatus>>,
    /// The revoked servers, and whether the cluster admits only keys that it has recorded.
    pub access: Option<AccessStatus>,
    /// What the repair of missing replicas is waiting for.
    pub repair: Option<RepairOutlook>,
    /// The snapshots of directories, and what they retain.
    pub snapshots: Option<SnapshotSummary>,
    /// The quotas of directories.
    pub quotas: Option<QuotaSummary>,
    /// The S3 gateways and the size of their catalog.
    pub catalog: Option<CatalogSummary>,
    /// The changes that clients could not store.
    pub losses: Option<Vec<RecordedLoss>>,
}

impl Details {
    /// Fetches all details concurrently. `ask` sends one request to the leader, and returns `None` if there was no
    /// response.
    pub async fn ask<F: Future<Output = Option<AdminReply>>>(ask: impl Fn(AdminRequest) -> F) -> Self {
        let all = AdminRequest::Availability { without: Vec::new() };
        let (
            redundancy,
            certificates,
            space,
            slow_disks,
            availability,
            members,
            weights,
            access,
            repair,
            snapshots,
            quotas,
            catalog,
            losses,
        ) = tokio::join!(
            ask(AdminRequest::Redundancy),
            ask(AdminRequest::Certificates),
            ask(AdminRequest::Space),
            ask(AdminRequest::SlowDisks),
            ask(all),
            ask(AdminRequest::Members),
            ask(AdminRequest::Weights),
            ask(AdminRequest::AccessStatus),
            ask(AdminRequest::RepairOutlook),
            ask(AdminRequest::Snapshot(SnapshotRequest::Summary)),
            ask(AdminRequest::Quota(QuotaRequest::Summary)),
            ask(AdminRequest::Catalog(CatalogRequest::Summary)),
            ask(AdminRequest::Losses)
        );
        Self {
            redundancy: match redundancy {
                Some(AdminReply::Redundancy(redundancy)) => Some(*redundancy),
                _ => None,
            },
            certificates: match certificates {
                Some(AdminReply::Certificates(certificates)) => Some(certificates),
                _ => None,
            },
            space: match space {
                Some(AdminReply::Space(space)) => Some(space),
                _ => None,
            },
            slow_disks: match slow_disks {
                Some(AdminReply::SlowDisks(slow)) => Some(slow),
                _ => None,
            },
            availability: match availability {
                Some(AdminReply::Availability(availability)) => Some(availability),
                _ => None,
            },
            members: match members {
                Some(AdminReply::Members(members)) => Some(members),
                _ => None,
            },
            weights: match weights {
                Some(AdminReply::Weights(weights)) => Some(weights),
                _ => None,
            },
            access: match access {
                Some(AdminReply::AccessStatus(access)) => Some(access),
                _ => None,
            },
            repair: match repair {
                Some(AdminReply::RepairOutlook(outlook)) => Some(outlook),
                _ => None,
            },
            snapshots: match snapshots {
                Some(AdminReply::Snapshot(SnapshotReply::Summary(summary))) => Some(summary),
                _ => None,
            },
            catalog: match catalog {
                Some(AdminReply::Catalog(CatalogReply::Summary(summary))) => Some(summary),
                _ => None,
            },
            losses: match losses {
                Some(AdminReply::Losses(losses)) => Some(losses),
                _ => None,
            },
            quotas: match quotas {
                Some(AdminReply::Quota(QuotaReply::Summary(summary))) => Some(summary),
                _ => None,
            },
        }
    }
}
