//! Health checks of an upgrade: the migration of the metadata, and the programs that speak another protocol.

use cairn_proto::protocol::PROTOCOL;

use super::finding::{Finding, Severity};
use crate::cluster_report::report::Report;
use crate::cluster_report::text::some_of;

/// Returns whether the program with this certificate has recently been refused for its protocol.
pub(super) fn speaks_other_protocol(report: &Report, role: &str, name: &str) -> bool {
    report.refused_peers.iter().flatten().any(|peer| peer.role == Some(role) && peer.name.as_deref() == Some(name))
}

pub(super) fn add_migration(report: &Report, findings: &mut Vec<Finding>) {
    let Some(progress) = report.running_migration() else { return };
    let text = format!("the metadata is being migrated, so all file system operations wait: {progress}.");
    let action = "wait; the cluster serves requests as soon as the migration has ended";
    findings.push(Finding::new("migrating", Severity::Affected, Vec::new(), text, action));
}

/// Anybody can cause the refusal of a peer without a certificate, so such a peer is no finding.
pub(super) fn add_refused(report: &Report, findings: &mut Vec<Finding>) {
    let peers = || report.refused_peers.iter().flatten().filter(|peer| peer.name.is_some());
    if peers().next().is_none() {
        return;
    }
    // A command has ended with the same message.
    let severity = if peers().all(|peer| peer.role == Some("admin")) { Severity::Notice } else { Severity::Degraded };
    // A report exists only if this program speaks the protocol of the servers.
    let release = PROTOCOL.release();
    let named = some_of(&Vec::from_iter(peers().map(ToString::to_string)));
    let text = format!("the metadata servers speak {PROTOCOL}, the protocol of Cairn {release}, and refuse {named}.");
    let action = "upgrade and restart the older programs, and mount older clients again (docs/operations/upgrade.md)";
    let subjects = peers().filter_map(|peer| peer.name.clone()).collect();
    findings.push(Finding::new("protocol-refused", severity, subjects, text, action));
}
