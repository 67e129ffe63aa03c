//! Health checks of the chunk servers that are running, but whose registration the leader refuses.

use super::finding::{Finding, Severity, they_are};
use super::upgrade::speaks_other_protocol;
use crate::cluster_report::refused_servers::RefusedView;
use crate::cluster_report::report::Report;
use crate::cluster_report::text::some_of;

/// The maximum number of refusals that get a finding of their own. The JSON field `refused` has all of them.
const MAX_SHOWN: usize = 5;

/// Returns whether a chunk server with this name is running and refused.
pub(super) fn is_refused(report: &Report, name: &str) -> bool {
    report.refused.iter().flatten().any(|server| server.name == name)
}

/// Returns whether the cluster lacks the chunk server with this name. Otherwise a refusal concerns a new server, a
/// removed one or a copy, and costs no redundancy.
fn is_missed(report: &Report, name: &str) -> bool {
    report.nodes.iter().any(|node| node.role == "chunk" && node.name == name && node.is_down())
}

/// Reports the refused servers. Their disks may have what the earlier findings call missing, so this also replaces the
/// advice to start servers, to repair blocks or to give files up.
pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let (moved, others): (Vec<_>, Vec<_>) = report.refused.iter().flatten().partition(|one| one.moved_from.is_some());
    let names = |servers: &[&RefusedView]| {
        let mut names: Vec<String> = servers.iter().map(|server| server.name.clone()).collect();
        names.dedup();
        names
    };
    let is_kept_out = |name: &str| is_refused(report, name) || speaks_other_protocol(report, "chunk", name);
    let missed = report.nodes.iter().filter(|node| node.role == "chunk" && node.is_down() && is_kept_out(&node.name));
    let missed = Vec::from_iter(missed.map(|node| node.name.clone()));
    if !missed.is_empty() {
        let is_about_data = |id: &str| matches!(id, "lost-blocks" | "one-copy" | "few-copies" | "writes-wait");
        for finding in findings.iter_mut().filter(|finding| is_about_data(finding.id)) {
            finding.action = format!(
                "first let {} register, as described below: the disks of a refused server do not count",
                some_of(&missed)
            );
        }
    }
    if !moved.is_empty() {
        let changes = moved.iter().filter_map(|one| Some(format!("{} instead of {}", one.address, one.moved_from?)));
        let text = format!(
            "{} running at a new address ({}), and not in use until the move is confirmed.",
            they_are("chunk server", &names(&moved)),
            some_of(&changes.collect::<Vec<_>>())
        );
        let action = format!(
            "run {} to confirm it. If a server is a copy of another machine, stop it and start the original instead",
            report.command("node moved")
        );
        findings.push(Finding::new("chunk-server-moved", Severity::Degraded, names(&moved), text, action));
    }
    for RefusedView { name, address, reason, .. } in others.into_iter().take(MAX_SHOWN) {
        let severity = if is_missed(report, name) { Severity::Degraded } else { Severity::Notice };
        let text = format!("the chunk server {name} is running at {address}, but the leader refuses to register it.");
        findings.push(Finding::new("chunk-server-refused", severity, vec![name.clone()], text, reason));
    }
}
