//! Advice that several findings share: when repair begins, what blocks a repair, and how to add servers.

use cairn_proto::protocol::waiting_work::WorkKind;

use crate::cluster_report::nodes::NodeReport;
use crate::cluster_report::repair::RepairState;
use crate::cluster_report::report::Report;
use crate::cluster_report::text::{duration, some_of};

/// The general rule for when repair begins. This text is shown if the leader does not report the state of repair.
const RULE: &str = "other chunk servers take over from a server that has been down for 10 minutes, if the number of \
                    running servers is at least the replication factor";

/// Returns why this kind of work waits and what lets it continue, if it waits.
pub(super) fn obstacle(report: &Report, kind: WorkKind) -> Option<String> {
    let waiting = report.waiting_work.iter().flatten().find(|waiting| waiting.kind == kind)?;
    Some(format!("{} waits, because {}: {}", waiting.work, waiting.cause, waiting.remedy))
}

/// Describes when missing replicas will be repaired, or what the repair needs first.
pub(super) fn repair(report: &Report) -> String {
    let Some(repair) = &report.repair else { return format!("missing replicas are repaired automatically; {RULE}") };
    match repair.state {
        RepairState::Idle => repair.to_string(),
        RepairState::Blocked if repair.missing_servers > 0 => {
            let absent: Vec<String> = repair.absent.iter().map(|server| server.name.clone()).collect();
            let start = if absent.is_empty() { String::new() } else { format!("start {}, or ", some_of(&absent)) };
            let has_failed =
                |node: &NodeReport| !node.disks.is_empty() && node.disks.iter().all(|disk| disk.failure.is_some());
            let replace = if report.nodes.iter().any(has_failed) { "replace the failed disks, or " } else { "" };
            format!("{repair}: {start}{replace}{}", join(report))
        }
        RepairState::Blocked if repair.missing_disks > 0 => {
            format!("{repair}: add a disk with `cairnctl disk add DIR`, or {}", join(report))
        }
        RepairState::Blocked | RepairState::Scheduled | RepairState::Running => {
            let mut parts = vec![repair.to_string()];
            if repair.begins_in_s.is_some() {
                parts.push(format!("{} starts it now", report.command("repair")));
            }
            parts.extend(obstacle(report, WorkKind::Copying));
            if repair.has_need() {
                parts.push(format!("the replicas of some directories also need {}", repair.need()));
            }
            let full = full_disks(report);
            if !full.is_empty() {
                parts.push(format!("replicas that belong on {} wait for free space", some_of(&full)));
            }
            let opening: Vec<String> =
                report.nodes.iter().filter(|node| is_opening(node)).map(|node| node.name.clone()).collect();
            if !opening.is_empty() {
                parts.push(format!("replicas on {} wait for a disk that is being opened or hangs", some_of(&opening)));
            }
            parts.join("; ")
        }
    }
}

/// Describes when other chunk servers take over from the servers that are down.
pub(super) fn takeover(report: &Report) -> String {
    let Some(repair) = &report.repair else { return RULE.to_owned() };
    match repair.begins_in_s {
        Some(wait) if repair.has_need() => format!(
            "other servers take over in {}, or now with {}, but some of the data needs {}",
            duration(wait),
            report.command("repair"),
            repair.need()
        ),
        Some(wait) => {
            format!("other servers take over in {}, or now with {}", duration(wait), report.command("repair"))
        }
        None if repair.has_need() => {
            format!("for some of the data, other servers cannot take over without {}", repair.need())
        }
        None if !repair.absent.is_empty() => {
            obstacle(report, WorkKind::Copying).unwrap_or_else(|| "other servers are taking over".to_owned())
        }
        None => RULE.to_owned(),
    }
}

/// Describes how to add a chunk server.
pub(super) fn join(report: &Report) -> String {
    let token = report.command("token create --for server");
    format!("join more machines: run {token}, then `cairnctl join TOKEN` on each of them")
}

/// Returns the full disks as "disk 3 of chunk2".
pub(super) fn full_disks(report: &Report) -> Vec<String> {
    let disks = report.nodes.iter().flat_map(|node| node.full_disks().map(move |disk| (disk.disk, &node.name)));
    disks.map(|(disk, server)| format!("disk {disk} of {server}")).collect()
}

/// Returns whether a chunk server is degraded only because it does not report one of its disks yet.
pub(super) fn is_opening(node: &NodeReport) -> bool {
    node.state == "degraded" && node.disks.iter().all(|disk| disk.failure.is_none() && disk.damaged_blocks == 0)
}
