//! Backups and workers that have stopped are named with their causes.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::snapshot_health::{OverdueSchedule, ReceivingDirectory, SnapshotHealth};
use cairn_proto::protocol::status_report::MissingPart;
use cairn_proto::protocol::workers::FailingWorker;
use serde_json::json;

use super::*;
use crate::cluster_report::snapshot_health::SnapshotHealthView;

fn with(health: &SnapshotHealth) -> Report {
    Report { snapshot_health: Some(SnapshotHealthView::of(health)), ..well() }
}

fn receiving(path: &str, hours: u64) -> SnapshotHealth {
    let directory = ReceivingDirectory {
        directory: InodeId(7),
        path: Some(path.into()),
        newest: Some(("monday".to_owned(), 4 * 86_400)),
        transfers: 3,
        transfer_age_s: Some(hours * 3600),
        within_s: Some(26 * 3600),
        waited_s: hours * 3600,
    };
    let overdue_transfers = u64::from(directory.is_overdue());
    SnapshotHealth { receiving_directories: 1, overdue_transfers, received: vec![directory], ..Default::default() }
}

#[test]
fn overdue_schedules_are_named_with_their_causes() {
    let schedule = |number: u64| OverdueSchedule {
        directory: InodeId(number),
        path: (number > 1).then(|| format!("/d{number}").into_bytes()),
        overdue_s: 9,
        cause: "full".to_owned(),
    };
    for (count, end) in [(3, "/d3 for 9 seconds (full)."), (4, "/d3 for 9 seconds (full) and 1 more.")] {
        let schedules = (1..=count).map(schedule).collect();
        let health = assess(&with(&SnapshotHealth { overdue_schedules: count, schedules, ..Default::default() }));
        let [finding] = &health.findings[..] else { panic!("{health}") };
        assert_eq!((health.state, finding.id, finding.subjects.len() as u64), ("degraded", "schedule-overdue", count));
        let start = format!("{count} snapshot schedules are overdue: directory 1 for 9 seconds (full), /d2");
        assert!(finding.text.starts_with(&start) && finding.text.ends_with(end), "{}", finding.text);
    }
}

#[test]
fn an_old_snapshot_is_no_problem_while_transfers_confirm_it() {
    let report = with(&receiving("/home", 25));
    assert_eq!(assess(&report).state, "ok");
    let lines = "received  snapshots in 1 directory\n          \
                 /home: snapshot monday arrived 4 days ago, last transfer 25 hours ago, expected within 26 hours\n";
    assert!(report.to_string().contains(lines), "{report}");
    let expected = json!([{
        "inode": 7, "path": "/home", "snapshot": "monday", "snapshot_age_s": 345_600, "transfer_age_s": 90_000,
        "transfers": 3, "expected_within_s": 93_600, "overdue": false,
    }]);
    assert_eq!(serde_json::to_value(&report).unwrap()["snapshot_health"]["received"], expected);
    assert!(!with(&SnapshotHealth::default()).to_string().contains("received"));
}

#[test]
fn an_overdue_transfer_is_named_as_text() {
    let report = with(&receiving("/a\nOK", 26));
    let (health, shown) = (assess(&report), Assessed::of(&report).to_string());
    assert!(health.state == "degraded" && health.has("transfer-overdue"), "{health}");
    assert!(shown.contains("1 snapshot transfer is overdue: /a\\nOK (the last one succeeded 26 hours ago)"), "{shown}");
    assert!(shown.contains("snapshot expect DIR --off") && !shown.contains("\nOK"), "{shown}");
}

#[test]
fn a_failing_worker_is_named_with_its_error() {
    let (name, task, error) = ("repair".to_owned(), "assign repairs".to_owned(), "bad record".to_owned());
    let failing_workers = Some(vec![FailingWorker { name, task, failing_s: 600, error }]);
    let health = assess(&Report { failing_workers, ..well() });
    assert!(health.state == "degraded" && health.has("worker-failing"), "{health}");
    assert!(health.to_string().contains("repair has failed to assign repairs for 10 minutes: bad record."), "{health}");
}

#[test]
fn a_report_with_unknown_parts_is_not_ok() {
    let report = Report { unknown: vec![MissingPart { name: "losses".into(), reason: "busy".into() }], ..well() };
    let health = assess(&report);
    assert!(health.state == "degraded" && health.has("status-incomplete"), "{health}");
    assert!(report.to_string().contains("unknown   losses: busy\n") && health.to_string().contains("parts: losses."));
    assert_eq!(assess(&well()).state, "ok");
}
