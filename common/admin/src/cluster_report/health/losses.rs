//! The health check of changes that clients could not store, or can lose unnoticed. The findings are notices, because
//! they describe the past: the cluster works, and nothing that an administrator does would make them disappear.

use std::collections::BTreeSet;

use cairn_proto::protocol::losses::LossKind;

use super::finding::{Finding, Severity};
use crate::cluster_report::report::Report;
use crate::cluster_report::text::{counted, some_of};

/// Reports the recent losses of all clients as one finding.
pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let Some(losses) = report.losses.as_ref().filter(|losses| !losses.is_empty()) else { return };
    let clients: BTreeSet<_> = losses.iter().map(|loss| loss.sender().to_owned()).collect();
    let clients = Vec::from_iter(clients);
    let count = losses.iter().fold(0, |sum: u64, loss| sum.saturating_add(loss.count));
    let text = format!("{} could not store {}.", some_of(&clients), counted(count, "acknowledged change"));
    let mut action = String::from(
        "tell the owners of the files that are listed under losses; the recovery directory on the client's machine has \
         their data and a manifest. `cairn-mount --list-stops MOUNT_POINT` shows there whose changes still fail",
    );
    if losses.iter().flat_map(|loss| &loss.paths).any(|path| path.lost == LossKind::Locks.as_str()) {
        action.insert_str(
            0,
            "if a program that has lost a lock still runs, stop it first, because it could overwrite the work of the new \
             holder; ",
        );
    }
    findings.push(Finding::new("changes-lost", Severity::Notice, clients, text, action));
}

/// Reports the files that clients use like shared memory as one finding.
pub(super) fn add_mappings(report: &Report, findings: &mut Vec<Finding>) {
    let Some(mappings) = report.shared_mappings.as_ref().filter(|mappings| !mappings.is_empty()) else { return };
    let paths = Vec::from_iter(BTreeSet::from_iter(mappings.iter().map(|mapping| mapping.path.clone())));
    let clients = Vec::from_iter(BTreeSet::from_iter(mappings.iter().map(|mapping| mapping.client.clone())));
    let (files, clients) = (some_of(&paths), some_of(&clients));
    let text = format!("{clients} wrote {files} through a shared mapping, in turn with another client.");
    let action = "programs that store into different bytes, such as rows of an array, are safe; those that need shared \
                  memory lose data and must run on one mount";
    findings.push(Finding::new("mapping-shared", Severity::Notice, paths, text, action));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_report::losses::LossView;
    use crate::cluster_report::losses::tests::loss;

    #[test]
    fn losses_are_one_notice() {
        let found = |losses| {
            let mut findings = Vec::new();
            add(&Report { losses, ..Report::default() }, &mut findings);
            findings
        };
        assert!(found(None).is_empty() && found(Some(Vec::new())).is_empty());
        let findings = found(Some(vec![loss("b"), loss("a"), loss("b")]));
        assert_eq!((findings.len(), findings[0].severity), (1, Severity::Notice));
        assert_eq!(findings[0].text, "host:/a, host:/b could not store 9 acknowledged changes.");
        assert_eq!(found(Some(vec![LossView { count: u64::MAX, ..loss("a") }; 2])).len(), 1);
    }
}
