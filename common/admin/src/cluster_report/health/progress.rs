//! Health checks of metadata servers that run but make no progress.

use super::finding::{Finding, Severity};
use crate::cluster_report::nodes::NodeReport;
use crate::cluster_report::report::Report;
use crate::cluster_report::text::some_of;

/// Reports each metadata server that has stalled, and a group that cannot commit although it has a leader.
pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let servers = || report.nodes.iter().filter(|node| node.role == "metadata" && !node.is_former_member);
    let (voters, unable) = unable_voters(report);
    let has_majority = (voters - unable.len()) * 2 > voters;
    let leader = servers().find(|node| Some(&node.name) == report.leader.as_ref());
    let is_serving = has_majority && leader.is_some_and(|leader| leader.progress.applies());
    if report.leader.is_some() && !has_majority {
        let text = format!(
            "the metadata servers cannot commit without {}: all changes to the file system block.",
            some_of(&unable)
        );
        let action = format!("{} of the {voters} metadata servers must run and keep up with the log", voters / 2 + 1);
        findings.push(Finding::new("metadata-cannot-commit", Severity::Affected, unable, text, action));
    }
    for (node, stall) in servers().filter_map(|node| Some((node, node.progress.stall()?))) {
        let text = format!("the metadata server {} has stalled: {stall}.", node.name);
        let severity = if is_serving { Severity::Degraded } else { Severity::Affected };
        let action = "check that disk, the kernel's log and the load on that machine. The server continues by itself \
                      when the disk responds. If the disk has failed, see docs/operations/recovery.md";
        findings.push(Finding::new("metadata-server-stalled", severity, vec![node.name.clone()], text, action));
    }
}

/// Returns the number of voters, and the names of those that do not help to commit.
pub(super) fn unable_voters(report: &Report) -> (usize, Vec<String>) {
    let votes = |node: &&NodeReport| node.role == "metadata" && node.state != "learner" && !node.is_former_member;
    let voters = || report.nodes.iter().filter(votes);
    let unable = voters().filter(|node| node.is_down() || !node.progress.stores());
    (voters().count(), unable.map(|node| node.name.clone()).collect())
}
