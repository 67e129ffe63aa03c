//! Notices about a cluster that works as it was set up, but tolerates fewer failures than its machines could. None of
//! them changes the exit code, because every cluster that grows passes through these states.

use std::collections::BTreeSet;

use super::finding::{Finding, Severity};
use crate::cluster_report::may_fail::by_domain;
use crate::cluster_report::report::Report;
use crate::cluster_report::text::some_of;
use cairn_proto::limits::DEFAULT_REPLICAS;

pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    if report.leader.is_some() {
        add_voters(report, findings);
        add_one_replica(report, findings);
    }
}

/// Returns the problem with an even number of metadata servers, and the remedy.
pub fn even_voters(voters: usize) -> Option<(String, &'static str)> {
    match voters {
        2 => Some((
            "with two metadata servers, the cluster stops if either one fails, so it is less available than with one."
                .to_owned(),
            "join a third machine. If there will be none, see docs/deploy.md, \"Two machines\"",
        )),
        _ if voters > 2 && voters.is_multiple_of(2) => Some((
            format!("{voters} metadata servers tolerate no more failures than {}.", voters - 1),
            "add one more, or remove one with `cairnctl node remove`",
        )),
        _ => None,
    }
}

fn add_voters(report: &Report, findings: &mut Vec<Finding>) {
    let voters = report.voters();
    let count = voters.len();
    // A learner is about to change the number.
    if report.nodes.iter().any(|node| node.state == "learner" || node.is_former_member) {
        return;
    }
    if let Some((text, action)) = even_voters(count) {
        return findings.push(Finding::new("even-metadata-servers", Severity::Notice, Vec::new(), text, action));
    }
    let domains = BTreeSet::from_iter(report.nodes.iter().filter_map(|node| node.failure_domain.as_ref()));
    let majority = by_domain(voters.iter()).into_iter().find(|(_, servers)| servers.len() > count / 2);
    if let Some((domain, servers)) = majority.filter(|_| count > 1 && domains.len() > 1) {
        let text = format!(
            "the cluster stops if the failure domain {domain} fails, because it has most of the metadata servers: {}.",
            some_of(&servers)
        );
        let action = "spread the metadata servers over at least three failure domains (docs/operations/servers.md)";
        findings.push(Finding::new("metadata-in-one-domain", Severity::Notice, servers, text, action));
    }
}

fn add_one_replica(report: &Report, findings: &mut Vec<Finding>) {
    let accepting = report.nodes.iter().filter(|node| node.role == "chunk" && !node.is_down() && node.drain.is_none());
    let servers = accepting.count();
    let is_converting = report.copies.as_ref().is_some_and(|copies| copies.converting);
    if report.replicas == Some(1) && servers >= DEFAULT_REPLICAS.into() {
        let text =
            format!("files have one replica, spread over {servers} chunk servers: the loss of any disk destroys data.");
        let action = format!("run {}", report.command(&format!("replicas set --wait / {DEFAULT_REPLICAS}")));
        findings.push(Finding::new("one-replica", Severity::Notice, Vec::new(), text, action));
    } else if !is_converting && report.stored_data.as_ref().is_some_and(|data| data.retains_one_replica()) {
        let text = "snapshots, metadata backups, the trash or deleted open files still have data with one replica.";
        let action = "that data is not converted; wait until it expires, or delete it with `cairnctl snapshot delete`, \
                      `cairnctl meta forget` or `cairnctl trash purge`";
        findings.push(Finding::new("one-replica-retained", Severity::Notice, Vec::new(), text, action));
    }
}
