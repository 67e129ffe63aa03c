//! Assesses the health of a cluster, and describes each problem together with the action to take. The only input is the
//! report that `cairnctl status` shows. The alerts in `deploy/monitoring` watch the same conditions continuously.

mod advice;
mod cut_off;
mod data;
mod finding;
mod freeing;
mod layout;
mod losses;
mod maintenance;
mod members;
mod metadata_disks;
mod pools;
mod progress;
mod quotas;
mod refusals;
mod servers;
mod stopped_work;
mod stops;
mod trash;
mod upgrade;

use std::fmt;

use serde::Serialize;

pub use self::finding::Health;
pub use self::layout::even_voters;
use crate::cluster_report::may_fail::MayFail;
use crate::cluster_report::report::Report;

/// A report together with its health assessment.
#[derive(Serialize)]
pub struct Assessed<'r> {
    #[serde(flatten)]
    report: &'r Report,
    /// The failures that the cluster tolerates, or null if the leader has not reported them.
    may_fail: Option<MayFail>,
    /// The assessment. It is printed last, so that it stays visible on the screen.
    health: Health,
}

/// Runs all health checks. The checks run in order of urgency, which determines the order of findings of equal
/// severity.
pub fn assess(report: &Report) -> Health {
    let mut findings = Vec::new();
    upgrade::add_migration(report, &mut findings);
    servers::add_leader(report, &mut findings);
    progress::add(report, &mut findings);
    data::add_lost(report, &mut findings);
    data::add_writes(report, &mut findings);
    data::add_full(report, &mut findings);
    servers::add_revoked(report, &mut findings);
    servers::add_metadata(report, &mut findings);
    metadata_disks::add(report, &mut findings);
    servers::add_chunk(report, &mut findings);
    servers::add_disks(report, &mut findings);
    cut_off::add(report, &mut findings);
    data::add_few(report, &mut findings);
    stopped_work::add_waiting(report, &mut findings);
    pools::add(report, &mut findings);
    servers::add_clocks(report, &mut findings);
    members::add_certificates(report, &mut findings);
    members::add_mounts(report, &mut findings);
    data::add_full_disks(report, &mut findings);
    trash::add(report, &mut findings);
    stopped_work::add_schedules(report, &mut findings);
    stopped_work::add_transfers(report, &mut findings);
    stopped_work::add_workers(report, &mut findings);
    stopped_work::add_unknown(report, &mut findings);
    stops::add(report, &mut findings);
    losses::add(report, &mut findings);
    losses::add_mappings(report, &mut findings);
    quotas::add_full(report, &mut findings);
    refusals::add(report, &mut findings);
    upgrade::add_refused(report, &mut findings);
    layout::add(report, &mut findings);
    maintenance::add(report, &mut findings);
    data::add_notices(report, &mut findings);
    Health::of(findings)
}

impl<'r> Assessed<'r> {
    /// Assesses the given report.
    pub fn of(report: &'r Report) -> Self {
        Self { report, may_fail: report.may_fail(), health: assess(report) }
    }
}

impl fmt::Display for Assessed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.report, self.health)
    }
}

#[cfg(test)]
mod tests;
