//! Health checks of servers, their disks and their clocks.

use cairn_proto::protocol::waiting_work::WorkKind;

use super::finding::{Finding, Severity, they_are};
use super::refusals::is_refused;
use super::upgrade::speaks_other_protocol;
use super::{advice, progress};
use crate::cluster_report::nodes::NodeReport;
use crate::cluster_report::report::Report;
use crate::cluster_report::text::some_of;

/// A metadata server that lags by more than this many log entries is reported as catching up.
const FAR_BEHIND: u64 = 10_000;
/// The largest acceptable clock skew, in milliseconds.
const MOST_SKEW_MS: u64 = 1000;

/// Reports that the cluster has no leader.
pub(super) fn add_leader(report: &Report, findings: &mut Vec<Finding>) {
    if report.leader.is_some() || report.running_migration().is_some() {
        return;
    }
    let down = names(report, "metadata", |node| node.state == "down");
    let who = if down.is_empty() { String::new() } else { format!(" ({} down)", they_are("metadata server", &down)) };
    let text = match &report.followed {
        Some(leader) => format!("the metadata servers still follow {leader}, which does not serve requests{who}"),
        None => format!("no metadata server is the leader{who}"),
    };
    let text = format!("{text}: all file system operations block.");
    let has_stalled = report.nodes.iter().any(|node| node.progress.stall().is_some());
    let action = match down.len() * 2 < names(report, "metadata", |_| true).len() {
        _ if report.followed.is_none()
            && report.refused_peers.iter().flatten().any(|peer| peer.role == Some("metadata")) =>
        {
            "upgrade the other metadata servers, as described below: a majority must speak the same protocol"
        }
        true if has_stalled => "a metadata server has stalled, and the others cannot continue without it: see below",
        true if report.followed.is_some() && !down.is_empty() => {
            "if that server runs, check its log and its disk, and whether this machine can reach it. If it has stopped, \
             the others cannot reach each other to elect a new leader"
        }
        true if report.followed.is_some() => {
            "its log names the cause; check its disk and its load. If the others work, stop it, and they elect \
             another leader"
        }
        true => {
            "most metadata servers are running, so check the network between them: UDP must pass in both directions, with \
             round trips of at most 150 ms. After a move, `metadata` in each server's configuration must have \
             the new addresses. Their logs may name another cause"
        }
        false => {
            "start the metadata servers: a majority must be running and able to reach each other. Their logs \
                  show what prevents this"
        }
    };
    findings.push(Finding::new("no-leader", Severity::Affected, down, text, action));
}

/// Reports servers whose certificates were revoked. These servers count as down, but starting them does not help.
pub(super) fn add_revoked(report: &Report, findings: &mut Vec<Finding>) {
    for (role, kind) in [("metadata", "metadata server"), ("chunk", "chunk server")] {
        let revoked = names(report, role, |node| is_revoked(report, node));
        if !revoked.is_empty() {
            let text = format!("{} revoked and can no longer connect to the cluster.", they_are(kind, &revoked));
            let action = "issue a new certificate for it, or replace it (docs/security.md)";
            findings.push(Finding::new("server-revoked", Severity::Degraded, revoked, text, action));
        }
    }
}

fn is_revoked(report: &Report, node: &NodeReport) -> bool {
    report.access.as_ref().is_some_and(|access| access.is_revoked(node.role, &node.name))
}

/// Reports metadata servers that are down, catching up, or no longer members.
pub(super) fn add_metadata(report: &Report, findings: &mut Vec<Finding>) {
    if report.leader.is_none() {
        return;
    }
    let former = names(report, "metadata", |node| node.is_former_member);
    if !former.is_empty() {
        let text = format!("{} no longer in the metadata group.", they_are("metadata server", &former));
        let action = "run `cairnctl dev down`, move the data directory of each such server elsewhere, and run \
                      `cairnctl dev up`, which adds it as a new member";
        findings.push(Finding::new("former-member", Severity::Degraded, former, text, action));
    }
    let down = names(report, "metadata", |node| node.is_down() && !node.is_former_member);
    if !down.is_empty() {
        let (voters, unable) = progress::unable_voters(report);
        let rest = match (voters - unable.len()).checked_sub(voters / 2 + 1) {
            None => "too few are left".to_owned(),
            Some(0) => "if one more fails, the cluster stops".to_owned(),
            Some(spare) => format!("the cluster tolerates the failure of {spare} more"),
        };
        let text = format!("{} down: {rest}.", they_are("metadata server", &down));
        let action = start(report, "metadata", &down);
        findings.push(Finding::new("metadata-server-down", Severity::Degraded, down, text, action));
    }
    let behind = names(report, "metadata", |node| {
        let is_far = node.lag_entries.is_some_and(|lag| lag > FAR_BEHIND) || node.progress.late_seconds().is_some();
        node.state == "learner" || (node.state == "up" && is_far)
    });
    if !behind.is_empty() {
        let text = format!("{} catching up with the others.", they_are("metadata server", &behind));
        let lags = report.nodes.iter().filter(|node| behind.contains(&node.name)).filter_map(|node| node.lag_entries);
        let left = lags.max().map_or_else(String::new, |lag| format!(" ({lag} entries are left)"));
        let action = format!(
            "wait: this usually takes less than a minute{left}. If it does not progress, check its log, its disk \
             and its network"
        );
        findings.push(Finding::new("metadata-server-behind", Severity::Degraded, behind, text, action));
    }
}

/// Reports chunk servers that are down.
pub(super) fn add_chunk(report: &Report, findings: &mut Vec<Finding>) {
    let owns = |node: &NodeReport| {
        let owners = report.availability.as_ref().map(|availability| &availability.owners);
        owners
            .is_none_or(|owners| node.node.is_none_or(|number| owners.iter().any(|owner| u64::from(*owner) == number)))
    };
    if report.leader.is_none() {
        return;
    }
    let down = names(report, "chunk", |node| node.is_down() && owns(node) && !is_refused(report, &node.name));
    if !down.is_empty() {
        let text = format!(
            "{} down, so the replicas stored there are unavailable; {}.",
            they_are("chunk server", &down),
            advice::takeover(report)
        );
        let action = start(report, "chunk", &down);
        findings.push(Finding::new("chunk-server-down", Severity::Degraded, down, text, action));
    }
    let empty = names(report, "chunk", |node| node.is_down() && !owns(node) && !is_refused(report, &node.name));
    if !empty.is_empty() {
        let servers = they_are("chunk server", &empty);
        let text = format!(
            "{servers} down and no longer in use: any blocks that are still stored there do not \
                            count as replicas."
        );
        let action = match report.under_replicated {
            Some(0) => {
                "start it, and it will receive its share of the data again. If it is permanently lost, run \
                 `cairnctl node drain NAME`, then `cairnctl node remove NAME`"
            }
            _ => {
                "start it, or keep its disks until every block is fully replicated again: they may hold some of the \
                 missing replicas"
            }
        };
        findings.push(Finding::new("empty-server-down", Severity::Notice, empty, text, action));
    }
}

/// Reports disks that have failed, contain damaged blocks, are still being opened, or are slow.
pub(super) fn add_disks(report: &Report, findings: &mut Vec<Finding>) {
    let (mut failed, mut damaged, obstacle) = (Vec::new(), 0, advice::obstacle(report, WorkKind::Copying));
    for node in &report.nodes {
        for disk in &node.disks {
            if let Some(failure) = &disk.failure {
                failed.push((node.name.clone(), format!("disk {} of {} ({failure})", disk.disk, node.name)));
            }
            damaged += if node.is_down() { 0 } else { disk.damaged_blocks };
        }
    }
    if !failed.is_empty() {
        let (subjects, named): (Vec<_>, Vec<_>) = failed.into_iter().unzip();
        let text = format!("{} {} failed.", some_of(&named), if named.len() == 1 { "has" } else { "have" });
        let copies = match &report.repair {
            Some(repair) if repair.missing_disks > 0 => "no other disk can take its blocks",
            _ if report.stored_data.as_ref().is_some_and(|data| data.missing_servers() > 0) => {
                "too few chunk servers work to store all shards"
            }
            _ => obstacle.as_deref().unwrap_or("its blocks are copied to other disks"),
        };
        let action = format!(
            "{copies}. The server tries to open it again at least every 10 minutes; if that fails, replace it \
             (docs/operations/disks.md, \"If the disk has failed\")"
        );
        findings.push(Finding::new("disk-failed", Severity::Degraded, subjects, text, action));
    }
    if damaged > 0 {
        let subjects =
            names(report, "chunk", |node| !node.is_down() && node.disks.iter().any(|disk| disk.damaged_blocks > 0));
        let text = format!("{damaged} replicas on {} are damaged.", some_of(&subjects));
        let has_lost = report.copies.as_ref().and_then(|copies| copies.blocks_by_copies.first()) > Some(&0);
        let repair = match has_lost {
            true => "those of lost blocks cannot be repaired, and the others are repaired automatically",
            false => obstacle.as_deref().unwrap_or("no action is needed: they are being repaired from intact replicas"),
        };
        let action = format!("{repair}. Replace a disk on which this happens again");
        findings.push(Finding::new("damaged-copies", Severity::Degraded, subjects, text, action));
    }
    let opening = names(report, "chunk", advice::is_opening);
    if !opening.is_empty() {
        let text = format!("a disk of {} is still being opened, or hangs.", some_of(&opening));
        let action = "wait; the server's log shows the progress. After 10 minutes the disk counts as failed, and \
                      its blocks are copied to other disks";
        findings.push(Finding::new("disk-opening", Severity::Degraded, opening, text, action));
    }
    let slow = report.slow_disks.iter().flatten();
    let (subjects, named): (Vec<_>, Vec<_>) = slow.map(|slow| (slow.server.clone(), slow.to_string())).unzip();
    if !named.is_empty() {
        let text = format!("every write waits for a slow disk: {}.", some_of(&named));
        let action = "check the disk, and what else is running on that machine";
        findings.push(Finding::new("slow-disk", Severity::Degraded, subjects, text, action));
    }
}

/// Reports metadata servers whose clocks differ too much from the leader's.
pub(super) fn add_clocks(report: &Report, findings: &mut Vec<Finding>) {
    let is_wrong = |node: &NodeReport| node.clock_skew_ms.is_some_and(|skew| skew.unsigned_abs() > MOST_SKEW_MS);
    let wrong = names(report, "metadata", is_wrong);
    if wrong.is_empty() {
        return;
    }
    let leader = report.leader.as_deref().unwrap_or("the leader");
    let text = format!("the clocks of {} and of {leader} are more than a second apart.", some_of(&wrong));
    let action = "synchronize the clocks with NTP; until then, the cluster uses the time of the majority of the \
                  metadata servers";
    findings.push(Finding::new("clocks-apart", Severity::Degraded, wrong, text, action));
}

/// Describes what to do about servers that are down.
fn start(report: &Report, role: &str, down: &[String]) -> String {
    let unit = if role == "metadata" { "cairn-meta" } else { "cairn-chunk" };
    let startable = names(report, role, |node| down.contains(&node.name) && !is_revoked(report, node));
    if !startable.is_empty() && startable == names(report, role, |node| node.state == "starting") {
        return "it is running but has not joined yet. That takes a few seconds; otherwise its log says why".to_owned();
    }
    if !startable.is_empty() && startable.iter().all(|name| speaks_other_protocol(report, role, name)) {
        return "it speaks another protocol: upgrade it, as described below".to_owned();
    }
    let is_planned = |name: &String| report.maintenance.iter().flatten().any(|it| it.server == *name);
    let (planned, failed): (Vec<String>, Vec<String>) = startable.into_iter().partition(is_planned);
    let name = match &failed[..] {
        [] if !planned.is_empty() => {
            let name = if planned.len() == 1 { planned[0].as_str() } else { "NAME" };
            return format!("when the maintenance is done, run `systemctl start {unit}@{name}` on its machine");
        }
        [] => return "a revoked server needs a new certificate, or a replacement (docs/security.md)".to_owned(),
        [name] => name,
        _ => "NAME",
    };
    format!(
        "run `systemctl start {unit}@{name}` on its machine (for a local cluster, `cairnctl dev up`); its log shows \
         why it stopped. If it is permanently lost, see docs/operations/recovery.md"
    )
}

fn names(report: &Report, role: &str, is_meant: impl Fn(&NodeReport) -> bool) -> Vec<String> {
    report.nodes.iter().filter(|node| node.role == role && is_meant(node)).map(|node| node.name.clone()).collect()
}
