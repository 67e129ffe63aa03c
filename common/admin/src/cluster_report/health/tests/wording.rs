//! Advice fits the state of the cluster, and every wait says how long it takes.

use super::*;
use crate::cluster_report::quotas::{QuotasView, UsageView};
use crate::cluster_report::repair::RepairView;
use crate::cluster_report::snapshots::SnapshotsView;
use cairn_proto::protocol::repair::{AbsentServer, RepairOutlook};
use cairn_proto::protocol::snapshots::SnapshotSummary;

/// A cluster in which chunk2 is down and 374 blocks lack a copy.
fn degraded(absent: &[(&str, u64)], missing_servers: u32, missing_disks: u32) -> Report {
    let absent = absent.iter().map(|(name, wait_s)| AbsentServer { name: (*name).to_owned(), wait_s: *wait_s });
    let outlook = RepairOutlook { absent: absent.collect(), missing_servers, missing_disks };
    let mut report = Report {
        repair: Some(RepairView::of(&outlook, 374)),
        copies: Some(copies(&[0, 0, 374])),
        under_replicated: Some(374),
        ..well()
    };
    report.nodes[4].state = "down";
    report
}

/// Asserts that the text and the action of a finding contain all of `present` and none of `absent`.
#[track_caller]
fn assert_says(report: &Report, id: &str, present: &[&str], absent: &[&str]) {
    let health = assess(report);
    let finding = health.findings.iter().find(|finding| finding.id == id).unwrap_or_else(|| panic!("{id}: {health}"));
    let text = format!("{} {}", finding.text, finding.action);
    assert!(present.iter().all(|part| text.contains(part)), "{present:?}: {text}");
    assert!(!absent.iter().any(|part| text.contains(part)), "{absent:?}: {text}");
}

#[test]
fn a_scheduled_repair_has_a_time_and_a_command() {
    let mut report = degraded(&[("chunk2", 480)], 0, 0);
    let sentence = "repair of 374 blocks begins in 8 minutes; `cairnctl repair` starts it now";
    assert_says(&report, "few-copies", &[sentence], &[]);
    let json: serde_json::Value = serde_json::from_str(&json_text(&Assessed::of(&report))).unwrap();
    let expected = serde_json::json!({
        "state": "scheduled", "blocks": 374, "begins_in_s": 480, "absent": [{ "name": "chunk2", "replaced_in_s": 480 }],
        "missing_servers": 0, "missing_disks": 0,
    });
    assert_eq!(json["repair"], expected);
    report.target = "--data /x".to_owned();
    report.availability.as_mut().unwrap().unwritable_partitions = 1;
    (report.moving_partitions, report.copies) = (Some(1), Some(copies(&[0, 374, 0])));
    for id in ["one-copy", "chunk-server-down", "writes-wait", "moving"] {
        assert_says(&report, id, &["in 8 minutes", "`cairnctl repair --data /x`"], &[]);
    }
}

#[test]
fn a_repair_that_runs_or_cannot_run_has_no_time_and_no_command() {
    let never = ["begins in", "cairnctl repair"];
    let blocked = degraded(&[("chunk2", 480)], 1, 1);
    assert_says(&blocked, "few-copies", &["needs 1 more chunk server: start chunk2, or join more machines"], &never);
    assert_says(&blocked, "chunk-server-down", &["cannot take over without 1 more chunk server"], &never);
    assert_says(&degraded(&[], 0, 2), "few-copies", &["needs 2 more disks", "cairnctl disk add"], &never);
    for absent in [&[][..], &[("chunk2", 0)]] {
        assert_says(&degraded(absent, 0, 0), "few-copies", &["repair of 374 blocks is in progress"], &never);
    }
    let partly = degraded(&[("chunk2", 0), ("chunk3", 30)], 0, 0);
    assert_says(&partly, "few-copies", &["in progress, and a part of it begins in 30 seconds", "cairnctl repair"], &[]);
    let old_leader = Report { repair: None, ..blocked };
    assert_says(&old_leader, "few-copies", &["10 minutes"], &never);
}

#[test]
fn a_repair_says_which_disks_it_waits_for() {
    let mut report = degraded(&[], 0, 0);
    (report.nodes[3].disks[0].full, report.nodes[5].state) = (true, "degraded");
    assert_says(&report, "few-copies", &["disk 1 of chunk1 wait for free space", "chunk3 wait for a disk"], &[]);
    for (missing_disks, expected) in [(0, "are copied to other disks"), (1, "no other disk can take its blocks")] {
        let mut report = degraded(&[], 0, missing_disks);
        report.nodes[5].disks[0].failure = Some("EIO".into());
        assert_says(&report, "disk-failed", &[expected], &[]);
    }
}

#[test]
fn a_full_disk_is_named() {
    let with_full_disk = |replicas, is_reserve_full| {
        let mut report = Report { replicas: Some(replicas), ..well() };
        (report.nodes[5].disks[0].full, report.nodes[5].disks[0].free_bytes) = (true, 0);
        report.write_reserve.as_mut().unwrap().full = is_reserve_full;
        report
    };
    let (named, weight) = ("disk 3 of chunk3 is full", "`cairnctl node weight chunk3 50`");
    for report in [with_full_disk(1, true), with_full_disk(1, false), with_full_disk(2, false)] {
        assert_says(&report, "disks-full", &[named, weight], &[]);
        assert_eq!(assess(&report).findings[0].subjects, ["chunk3"]);
        assert!(report.to_string().contains("disk 3 is full"), "{report}");
    }
    assert_says(&with_full_disk(3, true), "disks-full", &[named], &[weight]);
    let mut tolerated = with_full_disk(3, false);
    assert_says(&tolerated, "disks-nearly-full", &[named], &[weight]);
    assert_eq!(assess(&tolerated).state, "degraded");
    tolerated.nodes[4].disks[0].full = true;
    assert_says(&tolerated, "disks-full", &["disk 2 of chunk2, disk 3 of chunk3 are full"], &[]);
}

#[test]
fn a_lower_weight_is_suggested_only_if_other_servers_have_room() {
    let mut report = Report { replicas: Some(2), ..well() };
    (report.nodes[5].disks[0].full, report.nodes[4].disks[0].free_bytes) = (true, 10 * GIB);
    assert_says(&report, "disks-full", &["node weight chunk3 50", "if it fits"], &[]);
    report.nodes[4].disks[0].free_bytes -= 1;
    assert_says(&report, "disks-full", &["delete files"], &["node weight"]);
}

#[test]
fn a_server_that_was_given_up_is_not_called_empty() {
    let mut report = degraded(&[], 0, 0);
    report.availability.as_mut().unwrap().owners = vec![1, 3];
    assert!(report.to_string().contains("9 blocks at its last report"), "{report}");
    assert_says(&report, "empty-server-down", &["keep its disks"], &["without any data", "node remove"]);
    report.under_replicated = Some(0);
    assert_says(&report, "empty-server-down", &["node remove"], &["without any data", "keep its disks"]);
}

#[test]
fn a_new_cluster_is_told_to_join_more_machines() {
    let mut report = Report { replicas: Some(3), availability: Some(AvailabilityView::default()), ..well() };
    report.nodes.truncate(5);
    assert_says(&report, "no-chunk-servers", &["in a few seconds"], &["cairnctl join"]);
    report.nodes[4].state = "down";
    assert_says(&report, "no-chunk-servers", &["start chunk2, or join"], &[]);
    report.nodes.truncate(4);
    let advice = ["`cairnctl token create --for server`", "`cairnctl join TOKEN`", "has 1 chunk server; it needs 2"];
    assert_says(&report, "no-chunk-servers", &advice, &["start"]);
    report.nodes.truncate(3);
    assert_says(&report, "no-chunk-servers", &["start the chunk servers", "cairnctl join"], &[]);
}

#[test]
fn other_waits_say_how_long_they_take() {
    let client = "host:/mnt".into();
    let mut report = well();
    report.sessions = vec![SessionReport {
        session: 1,
        client,
        silent_ms: Some(9000),
        open_files: 0,
        blocking_ms: None,
        program: None,
    }];
    (report.nodes[1].lag_entries, report.nodes[2].state) = (Some(100_000), "starting");
    (report.nodes[5].state, report.availability.as_mut().unwrap().unwritable_partitions) = ("degraded", 1);
    assert_says(&report, "mount-silent", &["expires in 5 minutes", "session evict"], &[]);
    assert_says(&report, "metadata-server-behind", &["less than a minute", "100000 entries"], &[]);
    assert_says(&report, "metadata-server-down", &["a few seconds"], &["systemctl start"]);
    assert_says(&report, "disk-opening", &["10 minutes"], &[]);
    assert_says(&report, "writes-wait", &["disks do not work"], &["start"]);
}

#[test]
fn full_quotas_are_notices_that_name_the_fullest_directories() {
    let directory = |(inode, percent): (u64, u64)| UsageView {
        inode,
        path: Some(format!("/d{inode}")),
        used_bytes: percent,
        used_inodes: 0,
        limit_bytes: Some(100),
        limit_inodes: None,
        used_percent: Some(percent),
    };
    let fullest = (1..).zip([100, 99, 95, 92, 90]).map(directory).collect();
    let quotas = QuotasView { count: 9, nearly_full: 5, full: 1, fullest, counting: false };
    let report = Report { quotas: Some(quotas), ..well() };
    assert_says(&report, "quota-full", &["1 quota is full", ": /d1.", "cairnctl quota set"], &["/d2"]);
    assert_says(&report, "quota-nearly-full", &["4 quotas are at least 90% used: /d2, /d3, /d4 and 1 more."], &["/d1"]);
    assert_eq!(assess(&report).state, "ok");
}

#[test]
fn a_lost_block_is_not_being_repaired_and_may_belong_to_a_snapshot() {
    let mut report = well();
    report.nodes[5].disks[0].damaged_blocks = 2;
    assert_says(&report, "damaged-copies", &["no action is needed"], &["cannot"]);
    report.copies = Some(copies(&[1, 0, 0]));
    assert_says(&report, "damaged-copies", &["cannot be repaired"], &["no action is needed"]);
    assert_says(&report, "lost-blocks", &["the affected files cannot be read"], &["snapshots"]);
    let mut summary = SnapshotSummary::default();
    summary.history.data_bytes = 1;
    report.snapshots = Some(SnapshotsView::of(summary));
    assert_says(&report, "lost-blocks", &["or their versions in snapshots", "exists only in snapshots"], &[]);
}

#[test]
fn a_code_that_lacks_a_server_asks_for_a_server() {
    for wait_s in [0, 480] {
        let mut report = degraded(&[("chunk2", wait_s)], 0, 0);
        report.repair = report.repair.map(|repair| repair.with(1, false));
        for id in ["few-copies", "chunk-server-down"] {
            assert_says(&report, id, &["1 more chunk server"], &["more disk", "are taking over", "start ,"]);
        }
    }
}

#[test]
fn work_that_waits_is_never_said_to_progress() {
    let mut report = degraded(&[("chunk2", 0)], 0, 0);
    report.repair = report.repair.map(|repair| repair.with(0, true));
    (report.waiting_work, report.moving_partitions) = (waiting(WorkKind::Copying), Some(1));
    report.nodes[3].drain = Some(DrainView { state: "draining", moved_percent: 81, waits_for: None });
    (report.nodes[3].disks[0].damaged_blocks, report.nodes[5].disks[0].failure) = (1, Some("EIO".into()));
    report.copies.as_mut().unwrap().converting = true;
    let (always, never) = (["chunk1 has no room", "add disks"], ["no action", "taking over", "in progress"]);
    for id in ["work-waits", "few-copies", "chunk-server-down", "moving", "draining", "damaged-copies", "disk-failed"] {
        assert_says(&report, id, &always, &never);
    }
    assert_says(&report, "converting", &["no action"], &always);
    report.waiting_work = waiting(WorkKind::Conversion);
    assert_says(&report, "converting", &always, &never);
}

#[test]
fn what_may_fail_is_a_number_only_if_it_is_known() {
    let shown = |stored_data| Report { stored_data, ..well() }.to_string();
    assert!(shown(stored(|_| ())).contains("may fail  1 server, or 1 failure domain (metadata"));
    assert!(shown(stored(|data| data.have_reported = false)).contains("may fail  unknown until"));
    assert!(shown(stored(|data| data.pools[0].tolerated = None)).contains("may fail  unknown while"));
}

#[test]
fn a_former_member_is_not_to_be_started() {
    let mut report = well();
    (report.nodes[1].state, report.nodes[1].is_former_member) = ("down", true);
    assert_says(&report, "former-member", &["meta2", "new member"], &["start"]);
    assert_eq!(assess(&report).findings.len(), 1);
}
