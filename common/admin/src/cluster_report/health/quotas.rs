//! Health checks of the quotas of directories. The findings are notices, because a cluster that enforces a quota works
//! as intended.

use cairn_proto::protocol::quotas::NEARLY_FULL_PERCENT;

use super::finding::{Finding, Severity};
use crate::cluster_report::quotas::UsageView;
use crate::cluster_report::report::Report;
use crate::cluster_report::text::{IS, counted_with};

/// The maximum number of directories that one finding names in its text.
const NAMED_DIRECTORIES: usize = 3;

/// Reports the quotas that are full, and those that are nearly full.
pub(super) fn add_full(report: &Report, findings: &mut Vec<Finding>) {
    let Some(quotas) = &report.quotas else { return };
    let nearly_full = quotas.nearly_full.saturating_sub(quotas.full);
    for (id, is_full, count, state) in [
        ("quota-full", true, quotas.full, "full, so applications cannot add data or files there".to_owned()),
        ("quota-nearly-full", false, nearly_full, format!("at least {NEARLY_FULL_PERCENT}% used")),
    ] {
        if count == 0 {
            continue;
        }
        let matching = quotas.fullest.iter().filter(|directory| directory.is_full() == is_full);
        let paths: Vec<String> = matching.map(UsageView::title).collect();
        let named = &paths[..paths.len().min(NAMED_DIRECTORIES)];
        let list = match count.saturating_sub(named.len() as u64) {
            _ if named.is_empty() => String::new(),
            0 => format!(": {}", named.join(", ")),
            more => format!(": {} and {more} more", named.join(", ")),
        };
        let text = format!("{} {state}{list}.", counted_with(count, "quota", IS));
        let action =
            "remove files, or raise the limit with `cairnctl quota set`; `cairnctl quota list` shows all quotas";
        findings.push(Finding::new(id, Severity::Notice, paths, text, action));
    }
}
