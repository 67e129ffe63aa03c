//! Warns that entries of the trash are about to expire early, and names the disk or the directory that causes it.

use super::finding::{Finding, Severity};
use crate::cluster_report::report::Report;
use crate::cluster_report::text::{bytes, some_of};
use crate::cluster_report::trash::{RiskView, SourceView};

/// Reports the disks that need the space of the trash, and a trash that has too many entries.
pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let Some(RiskView { disks, most_blocks, entry_limit, most_entries }) = &report.trash_risk else { return };
    let exclude =
        format!("keep what programs replace often out of the trash with {}", report.command("trash exclude DIR"));
    if !disks.is_empty() {
        let named = disks.iter().map(|short| {
            let (free, needed) = (bytes(short.free_bytes), bytes(short.needed_bytes));
            format!("disk {} of {} has {free} free, and needs {needed}", short.disk, short.server)
        });
        let is_short = disks.iter().any(|short| short.free_bytes < short.needed_bytes);
        let text = format!(
            "removed files {} the trash before their time: {}.{}",
            if is_short { "can leave" } else { "may soon leave" },
            some_of(&Vec::from_iter(named)),
            origin(most_blocks.as_ref(), "blocks that only the trash keeps")
        );
        let mut subjects = Vec::from_iter(disks.iter().map(|short| short.server.clone()));
        subjects.dedup();
        subjects.extend(most_blocks.iter().map(|source| source.path.clone()));
        let action = format!(
            "free up space on these disks or add capacity, or {exclude}. What snapshots or backups share stays in the \
             trash until {}",
            report.command("trash purge DIR")
        );
        findings.push(Finding::new("trash-lacks-space", Severity::Degraded, subjects, text, action));
    }
    if let Some(limit) = entry_limit {
        let text = format!(
            "the trash is at or near its limit of {limit} entries, above which some expire before their time.{}",
            origin(most_entries.as_ref(), "recent removals")
        );
        let subjects = Vec::from_iter(most_entries.iter().map(|source| source.path.clone()));
        let action =
            format!("{exclude}, and run {}; or give the metadata more space", report.command("trash purge DIR"));
        findings.push(Finding::new("trash-too-many-entries", Severity::Degraded, subjects, text, action));
    }
}

fn origin(source: Option<&SourceView>, what: &str) -> String {
    source.map_or_else(String::new, |SourceView { path, count, sampled }| {
        format!(" In a sample of {what}, {count} of {sampled} came from {path}.")
    })
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::DiskId;
    use cairn_proto::protocol::trash_risk::{ShortDisk, TrashRisk, TrashSource};

    use super::*;

    fn findings(risk: &TrashRisk) -> Vec<Finding> {
        let mut findings = Vec::new();
        add(&Report { trash_risk: Some(RiskView::of(risk)), ..Report::default() }, &mut findings);
        findings
    }

    #[test]
    fn the_findings_name_the_disk_and_the_directory() {
        assert!(findings(&TrashRisk::default()).is_empty());
        let source = Some(TrashSource { path: "/jobs".into(), count: 9, sampled: 10 });
        for (free_bytes, words) in [(14, "can leave"), (15, "may soon leave")] {
            let disks = vec![ShortDisk { disk: DiskId(3), server: "chunk1".to_owned(), free_bytes, needed_bytes: 15 }];
            let risk =
                TrashRisk { disks, most_blocks: source.clone(), entry_limit: Some(500), most_entries: source.clone() };
            let [space, number] = findings(&risk).try_into().unwrap();
            let expected = format!(
                "removed files {words} the trash before their time: disk 3 of chunk1 has {free_bytes} B free, \
                 and needs 15 B. In a sample of blocks that only the trash keeps, 9 of 10 came from /jobs."
            );
            assert_eq!((space.text, space.severity), (expected, Severity::Degraded));
            assert_eq!((space.subjects.join(" "), number.subjects.join(" ")), ("chunk1 /jobs".into(), "/jobs".into()));
            assert!(number.severity == Severity::Degraded && number.text.contains("500 entries"), "{number:?}");
        }
    }
}
