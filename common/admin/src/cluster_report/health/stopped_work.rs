//! Health checks of work that should repeat but has stopped: schedules, transfers of snapshots, and the leader's
//! workers. Applications are not affected, so the cluster counts as degraded.

use cairn_proto::protocol::waiting_work::WorkKind;

use super::finding::{Finding, Severity};
use crate::cluster_report::report::Report;
use crate::cluster_report::snapshot_health::{OverdueScheduleView, ReceivedView};
use crate::cluster_report::text::{IS, age, counted_with, some_of};

/// The maximum number of directories that one finding describes in its text.
const DESCRIBED_DIRECTORIES: usize = 3;

pub(super) fn add_schedules(report: &Report, findings: &mut Vec<Finding>) {
    let Some(health) = report.snapshot_health.as_ref().filter(|health| health.overdue_schedules > 0) else { return };
    let describe = |one: &OverdueScheduleView| format!("{} for {} ({})", one.title(), age(one.overdue_s), one.cause);
    let list = first_of(health.schedules.iter().map(describe), health.overdue_schedules);
    let text = format!("{} overdue: {list}.", counted_with(health.overdue_schedules, "snapshot schedule", IS));
    let action = format!(
        "remove the cause, and the leader catches up automatically; {} shows all schedules",
        report.command("snapshot list")
    );
    let paths = health.schedules.iter().map(OverdueScheduleView::title).collect();
    findings.push(Finding::new("schedule-overdue", Severity::Degraded, paths, text, action));
}

pub(super) fn add_transfers(report: &Report, findings: &mut Vec<Finding>) {
    let Some(health) = report.snapshot_health.as_ref().filter(|health| health.overdue_transfers > 0) else { return };
    let overdue = || health.received.iter().filter(|one| one.overdue);
    let describe = |one: &ReceivedView| match one.transfer_age_s {
        Some(seconds) => format!("{} (the last one succeeded {} ago)", one.title(), age(seconds)),
        None => format!("{} (none has succeeded yet)", one.title()),
    };
    let list = first_of(overdue().map(describe), health.overdue_transfers);
    let text = format!("{} overdue: {list}.", counted_with(health.overdue_transfers, "snapshot transfer", IS));
    let action = format!(
        "check the job that sends the snapshots, and run it again; if the transfers have ended on purpose, run {}",
        report.command("snapshot expect DIR --off")
    );
    let paths = overdue().map(ReceivedView::title).collect();
    findings.push(Finding::new("transfer-overdue", Severity::Degraded, paths, text, action));
}

pub(super) fn add_workers(report: &Report, findings: &mut Vec<Finding>) {
    for worker in report.failing_workers.iter().flatten() {
        let (name, task, time) = (&worker.name, &worker.task, age(worker.failing_s));
        let text = format!("the leader's worker {name} has failed to {task} for {time}: {}.", worker.error);
        let action = format!("see {} and the leader's log; the worker keeps trying", report.command("workers"));
        findings.push(Finding::new("worker-failing", Severity::Degraded, vec![name.clone()], text, action));
    }
}

pub(super) fn add_waiting(report: &Report, findings: &mut Vec<Finding>) {
    for waiting in report.waiting_work.iter().flatten() {
        let (work, severity) = match waiting.kind {
            WorkKind::Copying => ("the copying of blocks for a repair, a drain or a move", Severity::Degraded),
            WorkKind::Conversion => ("the conversion to another storage class", Severity::Degraded),
            WorkKind::Defragmentation => ("defragmentation", Severity::Notice),
        };
        let text = format!("{work} waits, because {}.", waiting.cause);
        findings.push(Finding::new("work-waits", severity, vec![waiting.work.to_owned()], text, &waiting.remedy));
    }
}

/// A missing detail may hide any other finding, so an incomplete report is never OK.
pub(super) fn add_unknown(report: &Report, findings: &mut Vec<Finding>) {
    if !report.unknown.is_empty() {
        let parts = some_of(&Vec::from_iter(report.unknown.iter().map(|part| part.name.clone())));
        let text = format!("this report is incomplete, because the leader could not find out some parts: {parts}.");
        let action = "run the command again; if this continues, look for errors and stalls in the leader's log";
        findings.push(Finding::new("status-incomplete", Severity::Degraded, Vec::new(), text, action));
    }
}

/// Lists the first of `count` descriptions.
fn first_of(descriptions: impl Iterator<Item = String>, count: u64) -> String {
    let first = Vec::from_iter(descriptions.take(DESCRIBED_DIRECTORIES));
    match count.saturating_sub(first.len() as u64) {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
