//! `cairnctl top` and `cairnctl info`.

mod info;
mod top;

use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, cairnctl, run};
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(90);

/// Returns the configuration and a mount of a client that has no root, and only the directory `/guest`.
fn guest(cluster: &DevCluster) -> (PathBuf, OwnMount) {
    let config = cluster.issue("guest");
    cluster.administer(&["grant", "add", "--unused", "guest", "--folder", "/guest", "--squash-root"]);
    let mount = OwnMount::nearby(cluster, "guest", &config, &[]);
    (config, mount)
}

fn json_as(config: &Path, arguments: &[&str]) -> Value {
    serde_json::from_str(&run(cairnctl(arguments).args(["--json", "--client-config"]).arg(config))).expect("JSON")
}

/// Returns one field of each item of a list.
fn column(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().expect("a list").iter().map(|item| item[field].clone()).collect()
}
