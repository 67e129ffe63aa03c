//! `cairnctl workers`: lists the background workers of the metadata leader. The JSON field names are a stable
//! interface: fields may be added, but are never renamed.

use std::time::Duration;

use cairn_admin::cluster_report::table;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::workers::{WorkerError, WorkerRun, WorkerStatus};
use cairn_proto::typed;
use serde::Serialize;

use crate::error::ControlError;
use crate::output;
use crate::target::Listing;

/// A worker as it is printed.
#[derive(Serialize)]
struct Worker {
    name: String,
    task: String,
    state: &'static str,
    runs: u64,
    last_run: Option<WorkerRun>,
    errors: u64,
    last_error: Option<WorkerError>,
}

impl From<WorkerStatus> for Worker {
    fn from(WorkerStatus { name, task, state, runs, last_run, errors, last_error }: WorkerStatus) -> Self {
        Self { name, task, state: state.as_str(), runs, last_run, errors, last_error }
    }
}

/// Prints the workers.
pub(crate) async fn run(arguments: &Listing) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    let workers = client.request("list its background workers", &typed!(AdminRequest::Workers)).await?;
    let workers = Vec::from_iter(workers.into_iter().map(Worker::from));
    output::show_as(&workers, arguments.json, text(&workers));
    Ok(())
}

/// Formats one row for each worker, followed by the last error of each worker that has reported an error.
fn text(workers: &[Worker]) -> String {
    let ago = |ms: u64| format!("{} ago", output::seconds_text(ms / 1000));
    let mut rows = vec![["NAME", "STATE", "RUNS", "LAST RUN", "DURATION", "ERRORS", "TASK"].map(str::to_owned)];
    for Worker { name, task, state, runs, last_run, errors, .. } in workers {
        let (ended, took) = match last_run {
            Some(run) => (ago(run.ago_ms), format!("{:.1?}", Duration::from_micros(run.duration_us))),
            None => ("never".to_owned(), "-".to_owned()),
        };
        rows.push([name.clone(), state.to_string(), runs.to_string(), ended, took, errors.to_string(), task.clone()]);
    }
    let mut lines = table(rows, &[2, 3, 4, 5]);
    for Worker { name, last_error, .. } in workers {
        if let Some(WorkerError { ago_ms, message }) = last_error {
            lines.push(format!("\nLast error of {name}, {}: {}", ago(*ago_ms), Printable(message)));
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::workers::WorkerState;
    use serde_json::json;

    use super::*;

    #[test]
    fn workers_are_printed_with_their_last_run_and_error() {
        let unused = WorkerStatus {
            name: "eviction".to_owned(),
            task: "evict clients".to_owned(),
            state: WorkerState::Waiting,
            runs: 0,
            last_run: None,
            errors: 0,
            last_error: None,
        };
        let failing = WorkerStatus {
            name: "repair".to_owned(),
            task: "assign repairs".to_owned(),
            state: WorkerState::Retrying,
            runs: 12,
            last_run: Some(WorkerRun { ago_ms: 1500, duration_us: 300 }),
            errors: 2,
            last_error: Some(WorkerError { ago_ms: 1500, message: "no majority".to_owned() }),
        };
        let workers = [unused, failing].map(Worker::from);
        let printed = "NAME      STATE     RUNS  LAST RUN  DURATION  ERRORS  TASK\n\
                       eviction  waiting      0     never         -       0  evict clients\n\
                       repair    retrying    12    1s ago   300.0µs       2  assign repairs\n\
                       \n\
                       Last error of repair, 1s ago: no majority";
        assert_eq!(text(&workers), printed);
        let expected = json!({
            "name": "repair", "task": "assign repairs", "state": "retrying", "runs": 12, "errors": 2,
            "last_run": { "ago_ms": 1500, "duration_us": 300 },
            "last_error": { "ago_ms": 1500, "message": "no majority" },
        });
        assert_eq!(serde_json::to_value(&workers[1]).unwrap(), expected);
    }
}
