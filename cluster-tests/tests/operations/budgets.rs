//! Real programs on real mounts stay within their budgets of FUSE requests.

use std::collections::BTreeMap;
use std::process::Command;

use cairn_cluster_tests::budgets::{TABLE, budgets};
use cairn_cluster_tests::harness::{DevCluster, Shape, repository, require_program, require_sqlite, run};

#[test]
fn fuse_requests_stay_within_their_budgets() {
    require_sqlite();
    require_program("git", "git");
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mounts = [cluster.mount(1), cluster.add_mount()];
    let endpoints = ["mount1", "mount2"].map(|client| cluster.metrics_address(client).to_string());
    let script = repository("cluster-tests/budgets/fuse_requests.py");
    let output = run(Command::new("python3").arg(script).args(mounts).args(endpoints));
    let measured: BTreeMap<String, Vec<f64>> = serde_json::from_str(&output).expect("the counts of each round");
    let budgets: BTreeMap<String, f64> =
        budgets().into_iter().filter_map(|budget| Some((budget.workload, budget.fuse_requests?))).collect();
    assert_eq!(Vec::from_iter(measured.keys()), Vec::from_iter(budgets.keys()), "the workloads of {TABLE}");
    let mut faults = Vec::new();
    for (workload, rounds) in measured {
        // The kernel repeats requests when a TTL expires or another test drops its caches. The cheapest round shows
        // the cost without these.
        let count = rounds.iter().copied().fold(f64::INFINITY, f64::min);
        let budget = budgets[&workload];
        eprintln!("{workload:<14} {count:>7.3} FUSE requests, the least of {rounds:.2?}");
        if count > budget {
            faults.push(format!("{workload}: {count:.3} FUSE requests exceed the budget of {budget}"));
        }
    }
    assert!(faults.is_empty(), "{}\nRemove the new work, or change {TABLE} and say why.", faults.join("\n"));
}
