//! A transfer that stops appears in the health check, the list of snapshots, the status page and the metrics.

use std::fs;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, http, sync, wait_until};
use serde_json::{Value, json};

/// Turns a hang into a failure.
const BOUND: Duration = Duration::from_secs(60);

#[test]
fn a_missed_transfer_is_an_alert_until_a_transfer_confirms_the_copy() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let check = || cluster.output(&["status", "--check"]);
    let received = || cluster.json(&["snapshot", "list", "/copy"])[0]["received"].clone();
    let wait_for_metric = |name: &str, is_right: fn(f64) -> bool| {
        wait_until(name, BOUND, || is_right(cluster.counter("meta1", name, "")));
    };
    let send = ["snapshot", "send", "/home", "monday", "--to", "/copy"];
    fs::create_dir(cluster.mount(1).join("home")).expect("mkdir");
    fs::write(cluster.mount(1).join("home/file"), "text").expect("write");
    sync(cluster.mount(1));
    cluster.administer(&["snapshot", "create", "/home", "monday"]);
    cluster.administer(&send);
    cluster.assert_prints(&["status"], "/copy: snapshot monday arrived ");
    assert!(received()["expected_within_s"].is_null(), "a single copy expects no further one");
    for (arguments, reason) in [
        ("/copy", "--within"),
        ("/copy --within 0s", "positive"),
        ("/copy --within 1h --off", "cannot be used with"),
        ("/copy/file --off", "is not a directory"),
    ] {
        cluster.assert_refused(&Vec::from_iter(["snapshot", "expect"].into_iter().chain(arguments.split(' '))), reason);
    }

    cluster.administer(&["snapshot", "expect", "/copy", "--within", "1s"]);
    wait_for_metric("cairn_snapshot_transfers_overdue", |overdue| overdue == 1.0);
    wait_for_metric("cairn_snapshot_received_age_seconds", |age| age >= 1.0);
    wait_for_metric("cairn_snapshot_transfer_age_seconds", |age| age >= 1.0);
    let (code, text) = (check().status.code(), String::from_utf8(check().stdout).expect("UTF-8"));
    assert!(code == Some(3) && text.contains("1 snapshot transfer is overdue: /copy"), "{code:?}: {text}");
    cluster.assert_prints(&["snapshot", "list"], "expected within 1 second (overdue)");
    let (_, page) = http(cluster.metrics_address("meta1"), "GET", "/status.json").expect("the page");
    assert!(["/copy", "monday", "/mount1"].iter().all(|name| !page.contains(name)), "anybody can read {page}");
    let page: Value = serde_json::from_str(&page).expect("JSON");
    assert_eq!((&page["snapshot_health"]["overdue_transfers"], &page["failing_workers"]), (&json!(1), &json!([])));

    // The source has not changed, so this transfer sends nothing.
    cluster.administer(&send);
    let confirmed = received();
    assert!(confirmed["transfers"] == 2 && confirmed["snapshot"] == "monday", "{confirmed}");
    assert!(confirmed["transfer_age_s"].as_u64() < confirmed["snapshot_age_s"].as_u64(), "{confirmed}");
    cluster.administer(&["snapshot", "expect", "/copy", "--off"]);
    wait_for_metric("cairn_snapshot_transfers_overdue", |overdue| overdue == 0.0);
    assert!(!String::from_utf8_lossy(&check().stdout).contains("overdue"));
}
