//! Health checks of the free space of the metadata servers.

use cairn_proto::protocol::metadata_space::floor;

use super::finding::{Finding, Severity};
use crate::cluster_report::report::Report;
use crate::cluster_report::text::{bytes, some_of};

/// A disk is nearly full if less than this percentage is free, or less than twice its floor.
const LEAST_FREE_PERCENT: u64 = 10;
/// A leader without a floor lets the servers run out of space, which is near if less than this percentage is free.
const LAST_FREE_PERCENT: u64 = 3;

struct Disk<'r> {
    server: &'r str,
    free: u64,
    percent: u64,
    floor: u64,
}

/// Reports that the metadata is full, or else the metadata servers whose disk is nearly full.
pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let space = report.metadata_space;
    let disks = report.nodes.iter().filter_map(|node| {
        let (free, capacity) = (node.data_free_bytes?, node.data_capacity_bytes?);
        let floor = space.map_or(0, |space| floor(capacity, space.state_bytes));
        Some(Disk { server: &node.name, free, percent: free.saturating_mul(100) / capacity.max(1), floor })
    });
    let low = Vec::from_iter(disks.filter(|disk| disk.percent < LEAST_FREE_PERCENT || disk.free < 2 * disk.floor));
    let subjects = Vec::from_iter(low.iter().map(|disk| disk.server.to_owned()));
    let described = some_of(&Vec::from_iter(low.iter().map(describe)));
    let action = format!(
        "delete files, after any snapshots that keep them, and run {}. Or free up other space on these disks, or \
         move the data directories to larger ones (docs/operations/disks.md, \"Full metadata disks\")",
        report.command("trash purge")
    );
    if space.is_some_and(|space| space.is_full) {
        let which = if low.is_empty() { String::new() } else { format!(" ({described})") };
        let text = format!(
            "too few working metadata servers have enough space above their floor{which}: changes that add data fail \
             with ENOSPC."
        );
        findings.push(Finding::new("metadata-full", Severity::Affected, subjects, text, action));
    } else if !low.is_empty() {
        let will_stop = space.is_none() && low.iter().any(|disk| disk.percent < LAST_FREE_PERCENT);
        let severity = if will_stop { Severity::Affected } else { Severity::Degraded };
        let text = format!(
            "the disk of a metadata server is nearly full ({described}): a server stops when its disk is full."
        );
        findings.push(Finding::new("metadata-disk-full", severity, subjects, text, action));
    }
}

fn describe(disk: &Disk) -> String {
    let free = format!("{} has {} free", disk.server, bytes(disk.free));
    match disk.floor {
        0 => free,
        floor if disk.free <= floor => format!("{free}, below its floor of {}", bytes(floor)),
        floor => format!("{free}, with a floor of {}", bytes(floor)),
    }
}
