//! The health check of users whom a loss stops. The finding is a notice, because the cluster works, and only the client's
//! machine can end the state.

use super::finding::{Finding, Severity};
use crate::cluster_report::report::Report;
use crate::cluster_report::text::some_of;

/// Reports the mounts on which users are stopped as one finding.
pub(super) fn add(report: &Report, findings: &mut Vec<Finding>) {
    let Some(mounts) = report.stopped.as_ref().filter(|mounts| !mounts.is_empty()) else { return };
    let clients = Vec::from_iter(mounts.iter().map(|mount| mount.client.clone()));
    let text = format!("A loss stops users on {}, so their changes fail with EIO.", some_of(&clients));
    let action = "follow the remedies under stopped users; `cairn-mount --list-stops MOUNT_POINT` shows them on that \
                  machine. There, root can end all stops with `cairn-mount --clear-losses MOUNT_POINT`, but programs \
                  then continue without their lost locks and changes";
    findings.push(Finding::new("users-stopped", Severity::Notice, clients, text, action));
}
