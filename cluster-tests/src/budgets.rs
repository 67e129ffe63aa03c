//! Reads and formats the table that limits what one operation of each workload may cost.

use std::fmt;

use crate::harness::repository;

/// The path of the table in the repository.
pub const TABLE: &str = "cluster-tests/budgets/table.txt";
/// The line above the rows.
pub const HEADING: &str = "# workload         FUSE    calls  recalls  entries     keys  operations   rate";
/// The names of [`Budget::costs`].
pub const COSTS: [&str; 4] = ["calls", "recalls", "entries", "keys"];

/// A row of the table. The costs are those of one operation.
#[derive(Clone, Debug)]
pub struct Budget {
    /// The name of the row.
    pub workload: String,
    /// Requests from the kernel, if the workload also runs on real mounts.
    pub fuse_requests: Option<f64>,
    /// Calls from clients to servers, recalls of leases, entries in the Raft log, and keys that each metadata server
    /// writes or deletes.
    pub costs: [f64; 4],
    /// The number of operations that the test in memory performs.
    pub operations: u32,
    /// The number of operations that it starts in a second.
    pub rate: u32,
}

impl fmt::Display for Budget {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fuse_requests = self.fuse_requests.map_or_else(|| "-".to_owned(), |count| count.to_string());
        write!(formatter, "{:<17} {fuse_requests:>5}", self.workload)?;
        for cost in self.costs {
            let rounded: f64 = format!("{cost:.2e}").parse().map_err(|_| fmt::Error)?;
            write!(formatter, " {rounded:>8}")?;
        }
        write!(formatter, " {:>11} {:>6}", self.operations, self.rate)
    }
}

/// Returns the rows in their order.
pub fn budgets() -> Vec<Budget> {
    let text = std::fs::read_to_string(repository(TABLE)).expect("the table is readable");
    let rows = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| parse(row).unwrap_or_else(|| panic!("{TABLE}: expected a name and seven figures: {row}"))).collect()
}

fn parse(row: &str) -> Option<Budget> {
    let words = Vec::from_iter(row.split_whitespace());
    let [workload, fuse_requests, calls, recalls, entries, keys, operations, rate] = words[..] else { return None };
    Some(Budget {
        workload: workload.to_owned(),
        fuse_requests: if fuse_requests == "-" { None } else { Some(fuse_requests.parse().ok()?) },
        costs: [calls.parse().ok()?, recalls.parse().ok()?, entries.parse().ok()?, keys.parse().ok()?],
        operations: operations.parse().ok()?,
        rate: rate.parse().ok()?,
    })
}
