//! Health checks of where the data is stored: labels, failure domains, and the blocks of backups.

use cairn_proto::pools::DiskLabel;

use super::finding::{Finding, Severity};
use crate::cluster_report::report::Report;
use crate::cluster_report::text::counted;

pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let Some(data) = &report.stored_data else { return };
    if data.lost_backup_blocks > 0 {
        let text = format!(
            "at least {} that only metadata backups use cannot be read: some files would be damaged after a restore.",
            counted(data.lost_backup_blocks, "block")
        );
        let action = "start the servers and mount the disks that held them, or take a new backup and remove the older \
                      ones with `cairnctl meta forget`";
        findings.push(Finding::new("backup-blocks-lost", Severity::Degraded, Vec::new(), text, action));
    }
    for stored in &data.pools {
        let label = DiskLabel::word(stored.pool.label());
        let command = report.command(&format!("disk label DISK {label}"));
        let severity =
            |is_urgent: bool| if is_urgent && stored.has_blocks { Severity::Degraded } else { Severity::Notice };
        if stored.missing_labelled_servers > 0 {
            let text = format!(
                "{} needs {} with such a disk; other disks stand in only as far as they have room.",
                data.title(stored),
                counted(stored.missing_labelled_servers.into(), "more chunk server")
            );
            let action = format!("start any such server that is down, or run {command} for a disk of another server");
            // A cluster in which every disk has a label works as intended.
            let severity = severity(stored.pool.label().is_some());
            findings.push(Finding::new("label-lacks-servers", severity, vec![label.to_owned()], text, action));
        }
        if let Some(text) = data.confinement(stored) {
            let action =
                format!("run {command} for disks in other failure domains, after adding disks there if needed");
            let severity = severity(matches!(stored.confined_domains, Some((0, _))));
            findings.push(Finding::new("few-domains", severity, vec![label.to_owned()], format!("{text}."), action));
        }
    }
}
