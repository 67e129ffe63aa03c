//! What is in `deploy/monitoring`.

use std::path::{Path, PathBuf};

use serde_json::Value;

pub(crate) fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring").canonicalize().expect("deploy/monitoring")
}

pub(crate) fn read(name: &str) -> String {
    std::fs::read_to_string(folder().join(name)).expect("a file of deploy/monitoring")
}

/// Expressions of all panels, as Prometheus gets them.
pub(crate) fn panel_expressions(dashboard: &Value) -> Vec<String> {
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    let expression = |target: &Value| target["expr"].as_str().expect("an expression").replace("$__rate_interval", "5m");
    targets.map(expression).collect()
}
