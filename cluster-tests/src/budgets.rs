//! Reads the table that limits what one operation of each workload may cost.

use std::collections::BTreeMap;

use crate::harness::repository;

/// The path of the table in the repository.
pub const TABLE: &str = "cluster-tests/budgets/table.txt";

/// A row of the table. The costs are those of one operation.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Requests from the kernel.
    pub fuse_requests: f64,
    /// Calls from clients to servers.
    pub calls: f64,
    /// Entries in the Raft log.
    pub entries: f64,
    /// Keys that each metadata server writes or deletes.
    pub keys: f64,
    /// The number of operations that the test in memory performs.
    pub operations: u32,
    /// The number of operations that it starts in a second.
    pub rate: u32,
}

/// Returns the budgets by workload.
pub fn budgets() -> BTreeMap<String, Budget> {
    let text = std::fs::read_to_string(repository(TABLE)).expect("the table is readable");
    let rows = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| parse(row).unwrap_or_else(|| panic!("{TABLE}: expected a name and six numbers: {row}"))).collect()
}

fn parse(row: &str) -> Option<(String, Budget)> {
    let (workload, numbers) = row.split_once(' ')?;
    let numbers: Vec<f64> = numbers.split_whitespace().map(|word| word.parse().ok()).collect::<Option<_>>()?;
    let [fuse_requests, calls, entries, keys, operations, rate] = numbers[..] else { return None };
    let (operations, rate) = (operations as u32, rate as u32);
    Some((workload.to_owned(), Budget { fuse_requests, calls, entries, keys, operations, rate }))
}
