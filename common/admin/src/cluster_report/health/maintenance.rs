//! The findings about servers in maintenance.

use std::collections::BTreeMap;

use super::finding::{Finding, Severity, they_are};
use crate::cluster_report::report::Report;
use crate::cluster_report::text::age;

/// Reports each group of servers whose maintenance ends at the same time.
pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let mut groups = BTreeMap::<u64, (Vec<String>, bool)>::new();
    for maintenance in report.maintenance.iter().flatten() {
        let (servers, is_overridden) = groups.entry(maintenance.left_s).or_default();
        servers.push(maintenance.server.clone());
        *is_overridden |= maintenance.is_overridden;
    }
    for (left_s, (servers, is_overridden)) in groups {
        let exception = match is_overridden {
            true => ", but the repair does not wait for that, because another failure endangers data",
            false => "",
        };
        let text = format!("{} in maintenance for another {}{exception}.", they_are("server", &servers), age(left_s));
        let end = report.command(&format!("node maintenance {} --end", servers.join(" ")));
        let action = format!("when the work is done, run {end}; `--for` sets a new duration");
        findings.push(Finding::new("maintenance", Severity::Notice, servers, text, action));
    }
}
