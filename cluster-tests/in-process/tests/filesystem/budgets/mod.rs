//! Each workload stays within its budgets of calls, recalls, Raft entries and keys, and no budget is more than a tenth
//! too high.

mod directory;
mod meter;
mod paths;
mod sharing;
mod workloads;

use cairn_cluster_tests::budgets::{Budget, COSTS, HEADING, TABLE, budgets};

use meter::{Cost, Meter};

/// Returns `None` if the workload panics, so that the other rows are still measured.
fn replay(budget: &Budget) -> Option<Cost> {
    let run = || {
        // A cluster's tasks end with its runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        let measure = async { workloads::measure(&budget.workload, &Meter::start(budget).await).await };
        runtime.expect("a runtime").block_on(measure)
    };
    std::panic::catch_unwind(run).ok()
}

#[test]
fn calls_recalls_entries_and_keys_match_their_budgets() {
    let (mut faults, mut corrected) = (Vec::new(), budgets());
    eprintln!("The measured counts, beside the budgets of FUSE requests:\n{HEADING}");
    for budget in &mut corrected {
        let Some(costs) = replay(budget) else {
            faults.push(format!("{}: the workload has failed", budget.workload));
            continue;
        };
        eprintln!("{}", Budget { costs, ..budget.clone() });
        for ((what, count), limit) in COSTS.into_iter().zip(costs).zip(&mut budget.costs) {
            let advice = match *limit {
                limit if count > limit => "remove work, or say why it is needed",
                limit if limit > 1.1 * count => "lower the budget",
                _ => continue,
            };
            faults.push(format!("{}: {count:.5} {what} with a budget of {limit}; {advice}", budget.workload));
            *limit = 1.05 * count;
        }
    }
    if !faults.is_empty() {
        eprintln!("\nThe budgets that would match these counts:\n{HEADING}");
        corrected.iter().for_each(|budget| eprintln!("{budget}"));
    }
    assert!(faults.is_empty(), "these counts do not match the budgets in {TABLE}:\n{}", faults.join("\n"));
}
