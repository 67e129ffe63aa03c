//! Shows what a change of labels, classes or weights will do, before the change is requested.

use cairn_admin::cluster_report::{bytes, counted};
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::plan::{Change, FullestDisk, Outcome, Tolerance};
use cairn_proto::typed;
use clap::Args;

use crate::admin::{AdminClient, POLL_INTERVAL, STATUS_TIMEOUT, repeat};
use crate::error::ControlError;
use crate::output;

/// The last line of a successful dry run.
pub(crate) const NOTHING_CHANGED: &str = "dry run: nothing was changed";

/// The option of the commands that move data.
#[derive(Args)]
pub(crate) struct Preview {
    /// Only show what the change would do. The command fails if the cluster would refuse the change.
    #[arg(long)]
    pub(super) dry_run: bool,
}

impl Preview {
    /// Prints the plan of a change, and returns whether to request the change. The leader then checks it again.
    pub(crate) async fn show(&self, client: &AdminClient, change: Change) -> Result<bool, ControlError> {
        let request = typed!(AdminRequest::Plan(change));
        // In a new cluster, a class has to wait for the first partition table.
        let attempt = || client.request("plan the change", &request);
        let must_wait = |done: &Result<_, _>| done.as_ref().is_err_and(ControlError::is_unavailable);
        let outcome = repeat(STATUS_TIMEOUT, POLL_INTERVAL, attempt, must_wait).await?;
        lines(&outcome).into_iter().for_each(output::line);
        if self.dry_run {
            if let Some(reason) = outcome.refusal {
                return Err(ControlError::failed("the leader would refuse the change", reason));
            }
            output::line(NOTHING_CHANGED);
        }
        Ok(!self.dry_run)
    }
}

fn lines(outcome: &Outcome) -> Vec<String> {
    let fullest = match &outcome.fullest {
        Some(FullestDisk { disk, server, capacity_bytes, used_bytes }) => {
            let percent = *used_bytes as f64 * 100.0 / (*capacity_bytes).max(1) as f64;
            format!("disk {disk} of {server}, about {percent:.0}% of {}", bytes(*capacity_bytes))
        }
        None => "unknown, because no disk has reported".to_owned(),
    };
    let mut lines = vec![
        format!("data to move: about {}", bytes(outcome.moved_bytes)),
        format!("fullest disk afterwards: {fullest}"),
    ];
    for Tolerance { class, before, after } in &outcome.tolerances {
        let class = match class.pool.label() {
            None => format!("class {class}"),
            label => format!("class {class} on {}", DiskLabel::word(label)),
        };
        lines.push(format!("may fail afterwards: {} (for the data of {class})", failures(*after)));
        if before.zip(*after).is_some_and(|(before, after)| after.0 < before.0 || after.1 < before.1) {
            lines.push(format!("warning: this data will tolerate fewer failures than now ({})", failures(*before)));
        }
    }
    lines.extend(outcome.notes.iter().map(|note| format!("note: {note}")));
    lines
}

fn failures(tolerated: Option<(u8, u8)>) -> String {
    match tolerated {
        Some((servers, domains)) => {
            format!("{}, {}", counted(servers.into(), "server"), counted(domains.into(), "domain"))
        }
        None => "unknown until disks are assigned".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::storage_class::StorageClass;

    use super::*;

    #[test]
    fn a_plan_warns_if_fewer_servers_or_fewer_domains_may_fail() {
        let warns = |after| {
            let tolerances = vec![Tolerance { class: StorageClass::with_replicas(3), before: Some((2, 1)), after }];
            let outcome = Outcome { moved_bytes: 0, fullest: None, tolerances, notes: Vec::new(), refusal: None };
            lines(&outcome).concat().contains("warning")
        };
        assert_eq!([(2, 1), (2, 2), (1, 1), (3, 0)].map(Some).map(warns), [false, false, true, true]);
    }
}
