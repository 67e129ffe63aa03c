//! Continues from the cursor that watchers have stored since 0.5.0.

use std::fs;
use std::path::Path;

use cairn_cluster_tests::harness::{DevCluster, run, said, write_synced};
use serde_json::Value;

use super::{Release, lines_of};

/// Appends a batch to the file `$0`, and succeeds only if the file was empty. The watcher thus ends at its second batch.
const CONSUMER: &str = r#"test ! -s "$0"; first=$?; cat >>"$0"; exit $first"#;

fn parsed(file: &Path) -> Vec<Value> {
    lines_of(file).iter().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// The watcher repeats the batch that its consumer had refused, and then reports what both releases have changed since.
pub(super) fn check_cursor(cluster: &DevCluster, release: &Release) {
    let (watched, cursor) = (cluster.mount(1).join("watched"), cluster.data().join("watch.cursor"));
    let watch = || {
        let mut command = cluster.command(&["watch", "/watched"]);
        command.arg("--cursor").arg(&cursor);
        command
    };
    write_synced(watched.join("today"), "x");
    let received = cluster.outside().join("batches");
    let (code, text) = said(watch().args(["--exec", "sh", "--", "-c", CONSUMER]).arg(&received));
    assert!(code == 1 && text.contains("to repeat the batch"), "{text}");

    let (stored, received) = (parsed(&release.file("watch-batch.txt")), parsed(&received));
    let (repeated, next) = received.split_at(stored.len());
    for (stored, repeated) in stored.iter().zip(repeated) {
        let fields = stored.as_object().expect("an object");
        assert!(fields.iter().all(|(name, value)| repeated.get(name) == Some(value)), "{repeated} is not {stored}");
    }
    let snapshot = watched.join(stored[0]["snapshot"].as_str().expect("a path"));
    let mut changes = Vec::from_iter(next.iter().map(|line| [&line["change"], &line["path"]].map(Value::as_str)));
    changes.sort_unstable();
    let expected = [["added", "late"], ["added", "today"], ["modified", "."], ["modified", "added"]];
    assert_eq!(changes, expected.map(|change| change.map(Some)));
    assert_eq!(fs::read_to_string(snapshot.join("added")).expect("read"), "in the batch\n");

    run(watch().arg("--forget"));
    assert_eq!(cluster.json(&["snapshot", "holds", "/watched"]), serde_json::json!([]));
}
