//! The alerts and the dashboard of `deploy/monitoring`. promtool reads them and says which alerts fire on which series:
//! each has a case of its own, and none fires on a healthy cluster. What they name is what programs tell.

mod files;
mod panels;
mod stopped_backups;
mod watched;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, require_program, run, wait_until};
use cairn_runtime::telemetry::metric_names;
use files::{dashboard, folder, panel_expressions, read};
use serde_json::{Value, json};

/// A series, and its values every minute for two hours.
type Series = (&'static str, &'static str);

/// A healthy cluster.
const HEALTHY: &[Series] = &[
    ("up{job='cairn'}", "1+0x120"),
    ("cairn_metadata_quorum{name='meta1'}", "1+0x120"),
    ("cairn_metadata_quorum{name='meta2'}", "0+0x120"),
    ("cairn_metadata_servers_down", "0+0x120"),
    ("cairn_raft_oldest_wait_seconds", "3+0x120"),
    ("cairn_metadata_disk_free_bytes", "500+0x120"),
    ("cairn_metadata_disk_capacity_bytes", "1000+0x120"),
    ("cairn_metadata_disk_floor_bytes", "50+0x120"),
    ("cairn_raft_log_fsync_seconds_bucket{le='0.01'}", "0+60x120"),
    ("cairn_raft_log_fsync_seconds_bucket{le='0.1'}", "0+60x120"),
    ("cairn_raft_log_fsync_seconds_bucket{le='+Inf'}", "0+60x120"),
    ("cairn_namespace_apply_seconds_sum{name='meta1'}", "0+41x120"),
    ("cairn_namespace_apply_seconds_sum{name='meta2'}", "0+41x120"),
    ("cairn_chunk_servers_down", "0+0x120"),
    ("cairn_unwritable_partitions", "0+0x120"),
    ("cairn_chunk_disk_failed", "0+0x120"),
    ("cairn_slow_disks", "0+0x120"),
    ("cairn_chunk_disk_free_bytes", "500+0x120"),
    ("cairn_chunk_disk_capacity_bytes", "1000+0x120"),
    ("cairn_write_reserve_budget_bytes{name='meta1'}", "1000+0x120"),
    ("cairn_write_reserve_budget_bytes{name='meta2'}", "0+0x120"),
    ("cairn_trash_at_risk{reason='space',subject='disk 1 of chunk1'}", "0+0x120"),
    ("cairn_trash_expired_early_total", "0+0x120"),
    ("cairn_quotas_nearly_full", "0+0x120"),
    ("cairn_quotas_full", "0+0x120"),
    ("cairn_snapshot_schedules_overdue", "0+0x120"),
    ("cairn_snapshot_transfers_overdue", "0+0x120"),
    ("cairn_snapshot_received_age_seconds", "900000+60x120"),
    ("cairn_workers_failing", "0+0x120"),
    ("cairn_worker_runs_total{name='meta1'}", "0+600x120"),
    ("cairn_worker_runs_total{name='meta2'}", "7+0x120"),
    ("cairn_blocks_by_copies{copies='0'}", "0+0x120"),
    ("cairn_blocks_by_copies{copies='1'}", "0+0x120"),
    ("cairn_blocks_by_copies{copies='2'}", "0+0x120"),
    ("cairn_repair_queue_blocks", "0+0x120"),
    ("cairn_repair_copied_blocks_total", "0+0x120"),
    ("cairn_chunk_verification_failures_total", "0+0x120"),
    ("cairn_clock_skew_seconds{peer='meta2'}", "0.01+0x120"),
    ("cairn_certificate_left_seconds{certificate='own'}", "300000000-60x120"),
    ("cairn_certificate_left_seconds{certificate='authority'}", "900000000-60x120"),
    ("cairn_mount_session", "1+0x120"),
    ("cairn_lease_evictions_total", "0+0x120"),
    ("cairn_lease_oldest_recall_seconds", "0+0x120"),
    ("cairn_mount_losses_total", "0+0x120"),
    ("cairn_loss_reports_total", "0+0x120"),
    ("cairn_panics_total", "0+0x120"),
];
/// Once, in the last minutes.
const ONCE: &str = "0+0x90 1+0x30";
/// A series that ends long before it is queried.
const GONE: &str = "1+0x50 stale";

/// Which alerts fire when some series are other than on a healthy cluster.
const CASES: &[(&[&str], &[Series])] = &[
    (&[], &[]),
    (&["CairnProgramDown"], &[("up{job='cairn'}", "0+0x120")]),
    (&["CairnNoLeader"], &[("cairn_metadata_quorum{name='meta1'}", "0+0x120")]),
    (
        &["CairnNoLeader"],
        &[("cairn_metadata_quorum{name='meta1'}", GONE), ("cairn_metadata_quorum{name='meta2'}", GONE)],
    ),
    (&["CairnMetadataServerDown"], &[("cairn_metadata_servers_down", "1+0x120")]),
    (&["CairnMetadataServerStalled"], &[("cairn_raft_oldest_wait_seconds", "4+0x120")]),
    (&["CairnMetadataDiskFull"], &[("cairn_metadata_disk_free_bytes", "90+0x120")]),
    (&["CairnMetadataBelowFloor"], &[("cairn_metadata_disk_floor_bytes", "400+0x120")]),
    (&["CairnMetadataDiskFilling"], &[("cairn_metadata_disk_free_bytes", "900-2x120")]),
    (&["CairnSlowLog"], &[("cairn_raft_log_fsync_seconds_bucket{le='0.01'}", "0+0x120")]),
    (&["CairnMetadataNearlySaturated"], &[("cairn_namespace_apply_seconds_sum{name='meta1'}", "0+43x120")]),
    (&[], &[("cairn_namespace_apply_seconds_sum{name='meta1'}", "0+0x70 60+60x50")]),
    (&["CairnMetadataNearlySaturated"], &[("cairn_namespace_apply_seconds_sum{name='meta2'}", "0+0x60 60+60x60")]),
    (&["CairnChunkServerDown"], &[("cairn_chunk_servers_down", "2+0x120")]),
    (&["CairnWritesWait"], &[("cairn_unwritable_partitions", "7+0x120")]),
    (&["CairnDiskFailed"], &[("cairn_chunk_disk_failed", "1+0x120"), ("cairn_chunk_disk_free_bytes", "0+0x120")]),
    (&["CairnSlowDisk"], &[("cairn_slow_disks", "1+0x120")]),
    (&["CairnDiskNearlyFull"], &[("cairn_chunk_disk_free_bytes", "90+0x120")]),
    (&["CairnDisksFull"], &[("cairn_write_reserve_budget_bytes{name='meta1'}", "0+0x120")]),
    (&["CairnTrashAtRisk"], &[("cairn_trash_at_risk{reason='space',subject='disk 1 of chunk1'}", "0+0x99 1+0x21")]),
    (&["CairnTrashExpiredEarly"], &[("cairn_trash_expired_early_total", ONCE)]),
    (&[], &[("cairn_trash_expired_early_total", "0+0x10 1+0x110")]),
    (&["CairnQuotaNearlyFull"], &[("cairn_quotas_nearly_full", "1+0x120")]),
    (&["CairnQuotaFull"], &[("cairn_quotas_nearly_full", "1+0x120"), ("cairn_quotas_full", "1+0x120")]),
    (
        &["CairnQuotaNearlyFull", "CairnQuotaFull"],
        &[("cairn_quotas_nearly_full", "2+0x120"), ("cairn_quotas_full", "1+0x120")],
    ),
    (&["CairnScheduleOverdue"], &[("cairn_snapshot_schedules_overdue", "1+0x120")]),
    (&[], &[("cairn_snapshot_schedules_overdue", "0+0x97 1+0x23")]),
    (&["CairnTransferOverdue"], &[("cairn_snapshot_transfers_overdue", "1+0x120")]),
    (&["CairnWorkerFailing"], &[("cairn_workers_failing", "1+0x120")]),
    (&["CairnWorkersStopped"], &[("cairn_worker_runs_total{name='meta1'}", "7+0x120")]),
    (&["CairnBlocksLost"], &[("cairn_blocks_by_copies{copies='0'}", "1+0x120")]),
    (&["CairnBlocksWithOneCopy"], &[("cairn_blocks_by_copies{copies='1'}", "1+0x120")]),
    (&[], &[("cairn_blocks_by_copies{copies='2'}", "1+0x120")]),
    (&["CairnRepairStuck"], &[("cairn_repair_queue_blocks", "5+0x120")]),
    (&[], &[("cairn_repair_queue_blocks", "500-1x120"), ("cairn_repair_copied_blocks_total", "0+1x120")]),
    (&["CairnDamageFound"], &[("cairn_chunk_verification_failures_total", ONCE)]),
    (&["CairnClocksApart"], &[("cairn_clock_skew_seconds{peer='meta2'}", "-3+0x120")]),
    (&["CairnCertificateEnds"], &[("cairn_certificate_left_seconds{certificate='own'}", "3000000-60x120")]),
    (
        &["CairnCertificateEnds", "CairnCertificateEndsSoon"],
        &[("cairn_certificate_left_seconds{certificate='own'}", "300000-60x120")],
    ),
    (&[], &[("cairn_certificate_left_seconds{certificate='authority'}", "3000-60x120")]),
    (&["CairnMountWithoutSession"], &[("cairn_mount_session", "0+0x120")]),
    (&["CairnMountEvicted"], &[("cairn_lease_evictions_total", ONCE)]),
    (&[], &[("cairn_lease_oldest_recall_seconds", "45+0x120")]),
    (&["CairnRecallStuck"], &[("cairn_lease_oldest_recall_seconds", "46+0x120")]),
    (&["CairnChangesLost"], &[("cairn_mount_losses_total", ONCE)]),
    (&["CairnChangesLost"], &[("cairn_loss_reports_total", ONCE)]),
    (&["CairnChangesLost"], &[("cairn_mount_losses_total", ONCE), ("cairn_loss_reports_total", ONCE)]),
    (&[], &[("cairn_mount_losses_total", "0+0x10 1+0x110")]),
    (&["CairnDefect"], &[("cairn_panics_total", ONCE)]),
];

/// Names of our metrics in a text, as programs set them: a histogram is told as three series.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let metrics = words.filter(|word| word.starts_with("cairn_"));
    metrics.map(|word| word.trim_end_matches("_bucket").trim_end_matches("_sum").to_owned()).collect()
}

fn alerts() -> BTreeSet<String> {
    let rules = read("cairn-alerts.yaml");
    rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).map(str::to_owned).collect()
}

/// Runs promtool on a file; it must succeed.
fn promtool(arguments: &[&str], file: &Path) {
    require_program("promtool", "prometheus");
    run(Command::new("promtool").args(arguments).arg(file));
}

/// Runs promtool on a file with this content. JSON is YAML.
fn promtool_on(arguments: &[&str], content: &Value) {
    let file = tempfile::NamedTempFile::with_suffix(".yaml").expect("a file");
    std::fs::write(&file, content.to_string()).expect("written");
    promtool(arguments, file.path());
}

/// Returns the series of a cluster that is healthy except for these changes. An empty name leaves out the label.
fn cluster_series(cluster: &str, changes: &[Series]) -> Vec<Value> {
    for (series, _) in changes {
        assert!(HEALTHY.iter().any(|(known, _)| known == series), "{series} is not among the healthy series");
    }
    let changed = |series: &str| changes.iter().find(|(name, _)| *name == series).map(|(_, values)| *values);
    let labelled = |series: &str| match series.split_once('{') {
        _ if cluster.is_empty() => series.to_owned(),
        Some((name, labels)) => format!("{name}{{cluster='{cluster}',{labels}"),
        None => format!("{series}{{cluster='{cluster}'}}"),
    };
    let input = |(series, values): &Series| json!({"series": labelled(series).replace('\'', "\""), "values": changed(series).unwrap_or(values)});
    HEALTHY.iter().map(input).collect()
}

/// Returns a test that exactly these alerts fire, all for this cluster.
fn case(expected: &[&str], cluster: &str, input: Vec<Value>) -> Value {
    let label = if cluster.is_empty() { String::new() } else { format!(",cluster=\"{cluster}\"") };
    let firing: Vec<Value> = expected
        .iter()
        .map(|alert| json!({"labels": format!("{{alertname=\"{alert}\"{label}}}"), "value": 1}))
        .collect();
    let query = json!({
        "expr": "group by (alertname, cluster) (ALERTS{alertstate=\"firing\"})", "eval_time": "100m", "exp_samples": firing
    });
    json!({"interval": "1m", "input_series": input, "promql_expr_test": [query]})
}

/// Runs tests in the format of `promtool test rules`.
fn run_cases(rules: &[PathBuf], cases: &[Value]) {
    let test = json!({"rule_files": rules, "evaluation_interval": "1m", "tests": cases});
    promtool_on(&["test", "rules"], &test);
}

#[test]
fn each_alert_fires_when_it_should_and_only_then() {
    let covered: BTreeSet<String> =
        CASES.iter().flat_map(|(alerts, _)| *alerts).map(|alert| (*alert).to_owned()).collect();
    assert_eq!(covered, alerts(), "every alert has a case here");
    let mut cases = vec![case(&["CairnNoLeader"], "", Vec::new())];
    for (expected, changes) in CASES {
        cases.push(case(expected, "", cluster_series("", changes)));
        // A healthy cluster with the same names neither hides an alert nor shares it.
        let other = cluster_series("b", &[("cairn_repair_copied_blocks_total", "0+1x120")]);
        cases.push(case(expected, "a", [cluster_series("a", changes), other].concat()));
    }
    run_cases(&[folder().join("cairn-alerts.yaml")], &cases);
}

#[test]
fn the_example_scrapes_every_kind_of_program() {
    let example = read("prometheus.yml");
    for expected in [":9001\n", ":9101\n", ":9201\n", "labels: { cluster: "] {
        assert!(example.contains(expected), "{expected}");
    }
}

#[test]
fn prometheus_reads_the_example_and_every_panel() {
    promtool(&["check", "config"], &folder().join("prometheus.yml"));
    let dashboard = dashboard();
    let expressions = panel_expressions(&dashboard, "a");
    assert!(expressions.len() > 20, "only {} expressions", expressions.len());
    let rules: Vec<Value> = (0..)
        .zip(&expressions)
        .map(|(number, expression)| json!({"record": format!("panel:{number}"), "expr": expression}))
        .collect();
    promtool_on(&["check", "rules"], &json!({"groups": [{"name": "panels", "rules": rules}]}));
    let panels = dashboard["panels"].as_array().expect("panels");
    let ids: BTreeSet<u64> = panels.iter().map(|panel| panel["id"].as_u64().expect("an id")).collect();
    assert_eq!(ids.len(), panels.len(), "Grafana tells panels apart by their ids");
}

#[test]
fn rules_and_panels_name_metrics_that_exist() {
    let known: BTreeSet<String> = metric_names::all().map(str::to_owned).collect();
    for file in ["cairn-alerts.yaml", "cairn-dashboard.json"] {
        let named = metrics_in(&read(file));
        assert!(named.len() > 15, "{file} names only {named:?}");
        let unknown: Vec<_> = named.difference(&known).collect();
        assert!(unknown.is_empty(), "{file}: not in common/runtime/src/telemetry/metric_names.rs: {unknown:?}");
    }
}

/// An alert never fires on a series that begins with the trouble.
#[test]
fn a_healthy_cluster_tells_all_that_alerts_look_at() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    std::fs::write(cluster.mount(1).join("file"), vec![7; 100_000]).expect("write");
    let wanted = metrics_in(&read("cairn-alerts.yaml"));
    // Clocks are compared with other metadata servers.
    let wanted: BTreeSet<String> = wanted.into_iter().filter(|name| name != "cairn_clock_skew_seconds").collect();
    wait_until("every metric that an alert looks at", Duration::from_secs(60), || {
        let told: String = cluster.everything().iter().map(|program| cluster.metrics(program)).collect();
        let told = metrics_in(&told);
        let missing: Vec<_> = wanted.difference(&told).collect();
        if !missing.is_empty() {
            eprintln!("not told yet: {missing:?}");
        }
        missing.is_empty()
    });
}
