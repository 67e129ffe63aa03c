//! Health checks of the data: replicas, write availability and free space.

use super::advice;
use super::finding::{Finding, Severity};
use crate::cluster_report::nodes::DiskView;
use crate::cluster_report::report::Report;
use crate::cluster_report::text::{HAS, IS, bytes, counted, counted_with, some_of};
use cairn_proto::protocol::waiting_work::WorkKind;
use cairn_proto::protocol::weights::FULL_WEIGHT;

/// The maximum number of files that the report of lost blocks lists.
const NAMED_FILES: usize = 3;
/// A disk is nearly full if less than this percentage of it is free.
const LEAST_FREE_PERCENT: u64 = 10;

/// Reports blocks that have no replica, and blocks that should have several replicas but have only one.
pub(super) fn add_lost(report: &Report, findings: &mut Vec<Finding>) {
    let Some(copies) = &report.copies else { return };
    let with = |number: usize| copies.blocks_by_copies.get(number).copied().unwrap_or(0);
    if with(0) > 0 {
        let files = copies.damaged_files.iter().take(NAMED_FILES).map(|inode| format!("`find MOUNT -inum {inode}`"));
        let files = files.collect::<Vec<_>>().join(", ");
        let lost = counted_with(with(0), "block", HAS);
        let (versions, caveat) = match report.snapshots.is_some_and(|snapshots| snapshots.has_history()) {
            true => (", or their versions in snapshots,", "; this does not find a file that exists only in snapshots"),
            false => ("", ""),
        };
        let named = if files.is_empty() { String::new() } else { format!(" (some of them: {files}{caveat})") };
        let text = format!("{lost} no replica on a working disk: the affected files{versions} cannot be read{named}.");
        let action = "start the servers and mount the disks that held them; the cluster then finds the blocks \
                      automatically. If they are permanently lost, restore the files from a backup, or delete them";
        findings.push(Finding::new("lost-blocks", Severity::Affected, Vec::new(), text, action));
    }
    if with(1) > 0 {
        let text = format!(
            "{} only 1 replica of {}: one more failure may destroy data.",
            counted_with(with(1), "block", HAS),
            copies.wanted()
        );
        findings.push(Finding::new("one-copy", Severity::Affected, Vec::new(), text, advice::repair(report)));
    }
}

/// Reports under-replicated blocks that still have at least two replicas.
pub(super) fn add_few(report: &Report, findings: &mut Vec<Finding>) {
    let few = match &report.copies {
        Some(copies) => copies.blocks_by_copies.iter().skip(2).sum(),
        // The basic status still has their total.
        None => report.under_replicated.unwrap_or(0),
    };
    if few > 0 {
        let text = format!("{} too few replicas.", counted_with(few, "block", HAS));
        findings.push(Finding::new("few-copies", Severity::Degraded, Vec::new(), text, advice::repair(report)));
    }
    if report.copies.as_ref().is_some_and(|copies| !copies.counted) {
        let text = "it is not known yet whether all blocks are fully replicated: the replicas are being counted.";
        let action = "check again in a few seconds; counting takes longer in a large cluster with a server down, and \
                      while the leader checks disks that have returned from a crash or an older image";
        findings.push(Finding::new("copies-unknown", Severity::Degraded, Vec::new(), text, action));
    }
}

/// Reports that writes are blocked because too few chunk servers are available.
pub(super) fn add_writes(report: &Report, findings: &mut Vec<Finding>) {
    let Some(availability) = &report.availability else { return };
    if availability.partitions == 0 {
        let text = "the cluster has no storage for blocks yet: files of more than 4 KiB cannot be written.";
        let action = first_table_advice(report);
        findings.push(Finding::new("no-chunk-servers", Severity::Affected, Vec::new(), text, action));
    } else if availability.unwritable_partitions > 0 {
        let share = (availability.unwritable_partitions * 100).div_ceil(availability.partitions);
        let text = format!("writes wait: for {share}% of the data, too few of the servers that store it are up.");
        let is_any_down = report.nodes.iter().any(|node| node.role == "chunk" && node.is_down());
        let action = match is_any_down {
            true => format!("start the chunk servers that are down; {}", advice::takeover(report)),
            false => "all chunk servers are up, but some of their disks do not work: see below".to_owned(),
        };
        findings.push(Finding::new("writes-wait", Severity::Affected, Vec::new(), text, action));
    }
}

/// Describes what a cluster without a partition table needs. The first table needs as many disks as a write quorum.
fn first_table_advice(report: &Report) -> String {
    let (down, up): (Vec<_>, Vec<_>) =
        report.nodes.iter().filter(|node| node.role == "chunk").partition(|node| node.is_down());
    let disks = up.iter().flat_map(|node| &node.disks).filter(|disk| disk.failure.is_none()).count();
    let replicas = report.replicas.unwrap_or(1);
    let quorum = usize::from(replicas) / 2 + 1;
    if disks >= quorum {
        return "no action is needed: enough chunk servers have joined, and \
                data can be written in a few seconds"
            .to_owned();
    }
    let (join, down): (_, Vec<String>) = (advice::join(report), down.iter().map(|node| node.name.clone()).collect());
    match (up.len() as u64, down.is_empty()) {
        (0, true) => format!("start the chunk servers and check their logs, or {join}"),
        (_, false) => format!("start {}, or {join}", some_of(&down)),
        (servers, true) => format!(
            "{join}. The cluster has {}; it needs {quorum} to accept data, and {replicas} for full replication",
            counted(servers, "chunk server")
        ),
    }
}

/// Reports full disks.
pub(super) fn add_full(report: &Report, findings: &mut Vec<Finding>) {
    let full = advice::full_disks(report);
    let is_reserve_full = report.write_reserve.is_some_and(|reserve| reserve.full || reserve.full_mounts > 0);
    let servers = report.nodes.iter().filter(|node| node.full_disks().next().is_some());
    let subjects: Vec<String> = servers.map(|node| node.name.clone()).collect();
    // A write succeeds only if fewer than half of the disks that should store the block are full.
    let lacks_quorum = report
        .fallback_replicas
        .or(report.replicas)
        .is_some_and(|replicas| subjects.len() * 2 >= usize::from(replicas));
    if !full.is_empty() && (is_reserve_full || lacks_quorum) {
        let text = format!("{}: writes are slow and may fail with ENOSPC.", are_full(&full));
        findings.push(Finding::new("disks-full", Severity::Affected, subjects, text, space_advice(report)));
        return;
    }
    let Some(reserve) = report.write_reserve.filter(|reserve| reserve.full || reserve.full_mounts > 0) else { return };
    if reserve.full_mounts == 0
        && report.availability.as_ref().is_some_and(|known| known.partitions == 0 || known.unwritable_partitions > 0)
    {
        // The leader treats missing and unresponsive disks as full when it calculates the write reserve. Another
        // finding already reports them, so add no finding about full disks.
        return;
    }
    let text = format!(
        "the disks are full, or too few of them report to the leader ({} clients are affected): writes are slow and \
         may fail with ENOSPC.",
        reserve.full_mounts
    );
    findings.push(Finding::new("disks-full", Severity::Affected, Vec::new(), text, space_advice(report)));
}

fn are_full(disks: &[String]) -> String {
    format!("{} {} full", some_of(disks), if disks.len() == 1 { "is" } else { "are" })
}

fn is_nearly_full(disk: &DiskView) -> bool {
    disk.full || disk.free_bytes < disk.capacity_bytes / 100 * LEAST_FREE_PERCENT
}

/// Describes how to free up space. Lowering a server's weight helps only if enough other servers have free space for
/// all replicas.
fn space_advice(report: &Report) -> String {
    let up = report.nodes.iter().filter(|node| node.role == "chunk" && !node.is_down());
    let (full, others): (Vec<_>, Vec<_>) = up.partition(|node| node.full_disks().next().is_some());
    let has_room = |disk: &DiskView| disk.failure.is_none() && disk.drain.is_none() && !is_nearly_full(disk);
    let with_room = others.iter().filter(|node| node.drain.is_none() && node.disks.iter().any(has_room)).count();
    let weight = match full.first() {
        Some(node) if report.replicas.is_some_and(|replicas| with_room >= usize::from(replicas)) => {
            let percent = (node.weight_percent.unwrap_or(FULL_WEIGHT) / 2).max(1);
            let command = report.command(&format!("node weight {} {percent}", node.name));
            format!("; {command} moves data to other servers if it fits there")
        }
        _ => String::new(),
    };
    format!(
        "{}, or add disks or chunk servers{weight}; freed space returns after a few seconds \
         (docs/operations/disks.md, \"Full disks\")",
        super::freeing::remedies(report)
    )
}

/// Reports disks that are nearly full.
pub(super) fn add_full_disks(report: &Report, findings: &mut Vec<Finding>) {
    if report.write_reserve.is_some_and(|reserve| reserve.full) && findings.iter().any(|found| found.id == "disks-full")
    {
        return;
    }
    let mut low = Vec::new();
    for node in report.nodes.iter().filter(|node| !node.is_down()) {
        let disks = node.disks.iter().filter(|disk| disk.failure.is_none() && is_nearly_full(disk));
        low.extend(disks.map(|disk| (node.name.clone(), disk.disk, disk.free_bytes)));
    }
    if low.is_empty() {
        return;
    }
    let named: Vec<String> =
        low.iter().map(|(server, disk, free)| format!("disk {disk} of {server} ({} free)", bytes(*free))).collect();
    let mut subjects: Vec<String> = low.into_iter().map(|(server, ..)| server).collect();
    subjects.dedup();
    let mut text = format!("less than {LEAST_FREE_PERCENT}% is free on {}.", some_of(&named));
    let full = advice::full_disks(report);
    if !full.is_empty() {
        text = format!("{}, so new blocks may lack a replica; {text}", are_full(&full));
    }
    let action = space_advice(report);
    findings.push(Finding::new("disks-nearly-full", Severity::Degraded, subjects, text, action));
}

/// Adds informational notices.
pub(super) fn add_notices(report: &Report, findings: &mut Vec<Finding>) {
    if let Some(moving) = report.moving_partitions.filter(|moving| *moving > 0) {
        let text = format!("{} moving to other disks.", counted_with(moving, "partition", IS));
        let awaited = report.repair.as_ref().map(|repair| repair.awaited()).unwrap_or_default();
        let action = match awaited.is_empty() {
            true => "no action is needed; run `cairnctl node may-stop` before you stop a server".to_owned(),
            false => format!("some of them may wait for {}; {}", some_of(&awaited), advice::takeover(report)),
        };
        let action = advice::obstacle(report, WorkKind::Copying).unwrap_or(action);
        findings.push(Finding::new("moving", Severity::Notice, Vec::new(), text, action));
    }
    if report.copies.as_ref().is_some_and(|copies| copies.converting) {
        let text = "some files do not have their directory's replication factor yet.";
        let action = "no action is needed; `cairnctl replicas list` shows the progress and what the conversion is \
                      waiting for";
        let action = advice::obstacle(report, WorkKind::Conversion).unwrap_or_else(|| action.to_owned());
        findings.push(Finding::new("converting", Severity::Notice, Vec::new(), text, action));
    }
    for node in &report.nodes {
        let Some(drain) = &node.drain else { continue };
        let name = &node.name;
        let (id, text, action) = match (drain.state, &drain.waits_for) {
            ("drained", _) => {
                let action = format!(
                    "`cairnctl node remove {name}` removes it from the cluster, and `undrain` lets it store data again"
                );
                ("drained", format!("{name} is drained: all of its data is on other servers."), action)
            }
            (_, None) => {
                let text = format!("{name} is being drained: {}% of its data has moved.", drain.moved_percent);
                let action =
                    format!("no action is needed; `cairnctl node drain --wait {name}` shows how long it takes");
                ("draining", text, advice::obstacle(report, WorkKind::Copying).unwrap_or(action))
            }
            (_, Some(reason)) => (
                "drain-waits",
                format!("{name} is being drained, but no data is moving at the moment."),
                reason.clone(),
            ),
        };
        findings.push(Finding::new(id, Severity::Notice, vec![name.clone()], text, action));
    }
    let different = report.programs.different();
    if !different.is_empty() {
        let text = format!("the servers and clients run different versions: {}.", different.join("; "));
        let action = "finish the upgrade (docs/operations/upgrade.md)";
        findings.push(Finding::new("versions-differ", Severity::Notice, Vec::new(), text, action));
    }
}
