//! What the leader says beside the first status. Each answer is of its own: an older leader does not know every question.

use crate::protocol::access_list::AccessStatus;
use crate::protocol::admin::{AdminReply, AdminRequest};
use crate::protocol::availability::Availability;
use crate::protocol::block_report::SpaceReport;
use crate::protocol::certificates::CertificateStatus;
use crate::protocol::programs::Member;
use crate::protocol::redundancy::Redundancy;
use crate::protocol::repair::RepairOutlook;
use crate::protocol::slow_disks::SlowDisk;
use crate::protocol::weights::WeightStatus;

/// What came later than the first status. None if the leader is too old to say it, or does not answer in time.
#[derive(Debug, Default)]
pub struct Details {
    /// How many copies blocks have.
    pub redundancy: Option<Redundancy>,
    /// When certificates end.
    pub certificates: Option<Vec<CertificateStatus>>,
    /// The space that blocks take.
    pub space: Option<SpaceReport>,
    /// Disks that hold writes up.
    pub slow_disks: Option<Vec<SlowDisk>>,
    /// Whether files can be written.
    pub availability: Option<Availability>,
    /// Which programs servers and mounts run.
    pub members: Option<Vec<Member>>,
    /// Chunk servers and disks that count for less than they have.
    pub weights: Option<Vec<WeightStatus>>,
    /// Revoked servers, and whether keys need a record.
    pub access: Option<AccessStatus>,
    /// What the repair of missing copies waits for.
    pub repair: Option<RepairOutlook>,
}

impl Details {
    /// Has all of it asked at once, by who knows the leader; None: there was no answer.
    pub async fn ask<F: Future<Output = Option<AdminReply>>>(ask: impl Fn(AdminRequest) -> F) -> Self {
        let all = AdminRequest::Availability { without: Vec::new() };
        let (redundancy, certificates, space, slow_disks, availability, members, weights, access, repair) = tokio::join!(
            ask(AdminRequest::Redundancy),
            ask(AdminRequest::Certificates),
            ask(AdminRequest::Space),
            ask(AdminRequest::SlowDisks),
            ask(all),
            ask(AdminRequest::Members),
            ask(AdminRequest::Weights),
            ask(AdminRequest::AccessStatus),
            ask(AdminRequest::RepairOutlook)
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
        }
    }
}
