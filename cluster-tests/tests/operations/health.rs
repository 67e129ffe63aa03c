//! A cluster says how it is: `status --check` and `node may-stop` tell scripts by their exit codes, and both name the
//! reason, while servers are killed one after another.

use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, sync, wait_for, wait_until};
use serde_json::Value;

/// Exit codes of the call itself, and of its answer.
const OK: i32 = 0;
const FAILED: i32 = 1;
const DEGRADED: i32 = 3;
const AFFECTED: i32 = 4;
const NO: i32 = 3;

/// Exit code, and the identifiers of what it found.
fn check(cluster: &DevCluster) -> (i32, Vec<String>) {
    let output = cluster.output(&["status", "--check", "--json"]);
    let ids = serde_json::from_slice::<Value>(&output.stdout).map(|health| ids(&health["findings"]));
    let (code, mut ids) = (output.status.code().expect("an exit code"), ids.unwrap_or_default());
    // The disk of the machine that runs the tests is nobody's business.
    let others = ids.len();
    ids.retain(|id| id != "disks-nearly-full");
    (if ids.is_empty() && others > 0 { OK } else { code }, ids)
}

fn may_stop(cluster: &DevCluster, names: &[&str]) -> (i32, Vec<String>) {
    let output = cluster.output(&[&["node", "may-stop", "--json"], names].concat());
    let ids = serde_json::from_slice::<Value>(&output.stdout).map(|verdict| ids(&verdict["reasons"]));
    (output.status.code().expect("an exit code"), ids.unwrap_or_default())
}

/// Waits until `may-stop` gives exactly this verdict. On a busy machine it refuses for a further reason while a server
/// answers late, but it must never agree wrongly.
fn until_verdict(cluster: &DevCluster, names: &[&str], code: i32, reasons: &[&str]) {
    wait_until(&format!("code {code} with {reasons:?} for {names:?}"), Duration::from_secs(30), || {
        let (found, ids) = may_stop(cluster, names);
        eprintln!("may-stop {names:?}: code {found} with {ids:?}");
        assert!(found == code || found == NO, "{names:?}: code {found} with {ids:?}");
        found == code && ids == reasons
    });
}

fn ids(list: &Value) -> Vec<String> {
    let id = |entry: &Value| entry["id"].as_str().expect("an identifier").to_owned();
    list.as_array().expect("a list").iter().map(id).collect()
}

/// Waits until the check says this, and names that.
fn until(cluster: &DevCluster, code: i32, id: &str) {
    wait_until(&format!("code {code} with {id}"), Duration::from_secs(30), || {
        let (found, ids) = check(cluster);
        found == code && (id.is_empty() || ids.iter().any(|found| found == id))
    });
}

#[test]
fn status_and_may_stop_say_what_servers_mean_to_the_cluster() {
    let cluster = DevCluster::start();
    for number in 0..20 {
        std::fs::write(cluster.mount(1).join(format!("f{number}")), vec![number; 100_000]).expect("write");
    }
    // Otherwise the client could store the files after the health check, or even after the first server is killed.
    sync(cluster.mount(1));
    until(&cluster, OK, "");
    until_verdict(&cluster, &["chunk1"], OK, &[]);
    // One server of each kind stops when their machine restarts.
    until_verdict(&cluster, &["meta1", "chunk1"], OK, &[]);
    assert_eq!(may_stop(&cluster, &["meta1", "meta2"]), (NO, vec!["metadata-quorum".to_owned()]));
    until_verdict(&cluster, &["chunk1", "chunk2"], NO, &["write-quorum"]);
    assert_eq!(may_stop(&cluster, &["nobody"]).0, FAILED);

    // Nobody is missed yet, and the next one must stay all the same.
    cluster.kill9("chunk1");
    assert_eq!(may_stop(&cluster, &["chunk2"]).0, NO);
    until(&cluster, DEGRADED, "chunk-server-down");
    assert_eq!(may_stop(&cluster, &["chunk1"]), (OK, vec![]), "it is down already");
    until_verdict(&cluster, &["chunk2"], NO, &["write-quorum"]);
    let status = cluster.output(&["status"]);
    assert!(status.status.success(), "plain status says it in words only");
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(text.contains("DEGRADED") && text.contains("the chunk server chunk1 is down"), "{text}");

    cluster.kill9("chunk2");
    until(&cluster, AFFECTED, "writes-wait");
    let majority = [cluster.follower(), cluster.leader()];
    cluster.kill9(&majority[0]);
    assert_eq!(may_stop(&cluster, &[&majority[1]]), (NO, vec!["metadata-quorum".to_owned()]));
    cluster.kill9(&majority[1]);
    until(&cluster, AFFECTED, "no-leader");
    let last = cluster.servers().into_iter().find(|name| name.starts_with("meta") && !majority.contains(name));
    cluster.kill9(&last.expect("three"));
    assert_eq!(check(&cluster), (FAILED, vec![]), "nobody can be asked");

    cluster.up();
    until(&cluster, OK, "");
}

#[test]
fn every_member_says_which_program_it_runs() {
    let cluster = DevCluster::start();
    // A client reports its program before its mount is ready.
    cluster.add_mount();
    let status = cluster.json(&["dev", "status"]);
    let sessions = status["sessions"].as_array().expect("a list");
    assert!(sessions.iter().all(|session| session["program"].is_object()), "{status}");
    wait_for("the versions of all servers and of the mounts", Duration::from_secs(30), || {
        let status = cluster.try_json(&["status"])?;
        let members = [status["nodes"].as_array()?.as_slice(), status["sessions"].as_array()?.as_slice()].concat();
        let is_known = |member: &Value| {
            let program = &member["program"];
            let is_metadata = member["role"] == "metadata";
            program["release"] == env!("CARGO_PKG_VERSION")
                && program["wire"] == "cairn/7"
                && program["feature_level"].is_u64() == is_metadata
                && member["data_free_bytes"].is_u64() == is_metadata
        };
        (members.len() == 8 && members.iter().all(is_known)).then_some(())
    });
}
