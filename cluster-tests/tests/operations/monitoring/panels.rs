//! The dashboard shows one cluster at a time, and its state panels are green only while they have current, good values.

use serde_json::{Value, json};

use super::files::{dashboard, expression, panel_expressions};
use super::{GONE, HEALTHY, Series, cluster_series, run_cases};

fn state_panels() -> Vec<Value> {
    let mut panels = dashboard()["panels"].as_array().expect("panels").clone();
    panels.retain(|panel| panel["type"] == "stat");
    panels
}

#[test]
fn panels_select_a_cluster_and_show_no_former_state() {
    let dashboard = dashboard();
    assert!(dashboard["templating"]["list"].as_array().expect("variables").iter().any(|one| one["name"] == "cluster"));
    for query in panel_expressions(&dashboard, "a") {
        let selectors = query.matches("cairn_").count() + query.matches("up{").count();
        assert_eq!(query.matches("cluster=\"a\"}").count(), selectors, "{query}");
    }
    for panel in state_panels() {
        let (title, target) = (&panel["title"], &panel["targets"][0]);
        assert!(target["instant"] == true && target["range"] == false, "{title}");
        // Grafana gives a panel without data the color of the first step.
        assert_ne!(panel["fieldConfig"]["defaults"]["thresholds"]["steps"][0]["color"], "green", "{title}");
    }
}

#[test]
fn state_panels_have_no_good_value_for_what_has_vanished() {
    const NO_DATA: Option<u8> = None;
    let (zero, one) = (Some(0), Some(1));
    let is_up = |series: &str| series.starts_with("up{");
    let all_gone: Vec<Series> =
        HEALTHY.iter().map(|(name, _)| (*name, if is_up(name) { "0+0x120" } else { GONE })).collect();
    // The panels: leaders, two kinds of servers, disks, partitions, two kinds of blocks, mounts, unreachable programs.
    let states: [(&[Series], [Option<u8>; 9]); 3] = [
        (&[], [one, zero, zero, zero, zero, zero, zero, zero, zero]),
        // Followers report zero for everything that the leader counts.
        (
            &[("cairn_metadata_quorum{name='meta1'}", GONE)],
            [zero, NO_DATA, NO_DATA, zero, NO_DATA, NO_DATA, NO_DATA, zero, zero],
        ),
        (&all_gone, [zero, NO_DATA, NO_DATA, NO_DATA, NO_DATA, NO_DATA, NO_DATA, NO_DATA, one]),
    ];
    let (panels, mut cases) = (state_panels(), Vec::new());
    for (changes, values) in states {
        assert_eq!(panels.len(), values.len());
        for cluster in ["", "a"] {
            let query = |(panel, value): (&Value, Option<u8>)| {
                let samples = Vec::from_iter(value.map(|value| json!({"labels": "{}", "value": value})));
                json!({"expr": expression(&panel["targets"][0], cluster), "eval_time": "100m", "exp_samples": samples})
            };
            let queries: Vec<Value> = panels.iter().zip(values).map(query).collect();
            let input = [cluster_series(cluster, changes), cluster_series("b", &[])].concat();
            cases.push(json!({"interval": "1m", "input_series": input, "promql_expr_test": queries}));
        }
    }
    run_cases(&[], &cases);
}
