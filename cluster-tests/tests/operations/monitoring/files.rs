//! What is in `deploy/monitoring`.

use std::path::{Path, PathBuf};

use serde_json::Value;

pub(crate) fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring").canonicalize().expect("deploy/monitoring")
}

pub(crate) fn read(name: &str) -> String {
    std::fs::read_to_string(folder().join(name)).expect("a file of deploy/monitoring")
}

pub(crate) fn dashboard() -> Value {
    serde_json::from_str(&read("cairn-dashboard.json")).expect("JSON")
}

/// Returns a panel's query as Prometheus gets it. The cluster is empty if the targets have no such label.
pub(crate) fn expression(target: &Value, cluster: &str) -> String {
    target["expr"].as_str().expect("an expression").replace("$__rate_interval", "5m").replace("$cluster", cluster)
}

/// Returns the queries of all panels.
pub(crate) fn panel_expressions(dashboard: &Value, cluster: &str) -> Vec<String> {
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    targets.map(|target| expression(target, cluster)).collect()
}
