//! Each workload stays within its budgets of calls, Raft entries and keys, and no budget is more than a tenth too high.

mod meter;
mod workloads;

use cairn_cluster_tests::budgets::{TABLE, budgets};

use meter::Meter;

#[test]
fn calls_entries_and_keys_match_their_budgets() {
    let mut faults = Vec::new();
    for (workload, budget) in budgets() {
        // A cluster's tasks end with its runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        let measure = async { workloads::measure(&workload, &Meter::start(budget).await).await };
        let [calls, entries, keys] = runtime.expect("a runtime").block_on(measure);
        eprintln!("{workload:<14} {calls:>8.4} calls {entries:>8.4} entries {keys:>8.4} keys");
        for (what, count, limit) in
            [("calls", calls, budget.calls), ("entries", entries, budget.entries), ("keys", keys, budget.keys)]
        {
            if count > limit {
                faults.push(format!(
                    "{workload}: {count:.4} {what} exceed {limit}; remove work, or say why it is needed"
                ));
            } else if limit > 1.1 * count {
                faults.push(format!("{workload}: only {count:.4} {what}; lower {limit} to {:.4}", 1.05 * count));
            }
        }
    }
    assert!(faults.is_empty(), "these counts do not match the budgets in {TABLE}:\n{}", faults.join("\n"));
}
