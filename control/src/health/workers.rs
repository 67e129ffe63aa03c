//! `cairnctl workers`: lists the background workers of the metadata leader. The JSON field names are a stable
//! interface: fields may be added, but are never renamed.

use std::time::Duration;

use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::workers::{WorkerError, WorkerRun, WorkerStatus};
use cairn_proto::typed;
use serde::Serialize;

use crate::admin::AdminClient;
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
    let workers = fetch(&arguments.target.client()?).await?;
    output::show_as(&workers, arguments.json, table(&workers));
    Ok(())
}

async fn fetch(client: &AdminClient) -> Result<Vec<Worker>, ControlError> {
    let workers = client.request("list its background workers", &typed!(AdminRequest::Workers)).await?;
    Ok(workers.into_iter().map(Worker::from).collect())
}

/// Formats one row for each worker, followed by the last error of each worker that has reported an error.
fn table(workers: &[Worker]) -> String {
    let row = |[name, state, runs, ago, took, errors, task]: [&str; 7]| {
        format!("{name:<17} {state:<8} {runs:>8} {ago:>12} {took:>9} {errors:>6}  {task}")
    };
    let ago = |ms| format!("{} ago", duration(Duration::from_millis(ms)));
    let mut lines = vec![row(["NAME", "STATE", "RUNS", "LAST RUN", "DURATION", "ERRORS", "TASK"])];
    for Worker { name, task, state, runs, last_run, errors, .. } in workers {
        let (ended, took) = match last_run {
            Some(run) => (ago(run.ago_ms), duration(Duration::from_micros(run.duration_us))),
            None => ("never".to_owned(), "-".to_owned()),
        };
        lines.push(row([name, state, &runs.to_string(), &ended, &took, &errors.to_string(), task]));
    }
    for Worker { name, last_error, .. } in workers {
        if let Some(WorkerError { ago_ms, message }) = last_error {
            lines.push(format!("\nLast error of {name}, {}: {}", ago(*ago_ms), Printable(message)));
        }
    }
    lines.join("\n")
}

/// Formats a duration in the largest unit in which the value is at least 1.
fn duration(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    let units = [(3600.0, "h"), (60.0, "min"), (1.0, "s")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= *length).unwrap_or((0.001, "ms"));
    format!("{:.1} {unit}", seconds / length)
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::workers::WorkerState;
    use serde_json::json;

    use super::*;
    use crate::admin::tests::client_of_old_leader;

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
        let text = "NAME              STATE        RUNS     LAST RUN  DURATION ERRORS  TASK\n\
                    eviction          waiting         0        never         -      0  evict clients\n\
                    repair            retrying       12    1.5 s ago    0.3 ms      2  assign repairs\n\
                    \n\
                    Last error of repair, 1.5 s ago: no majority";
        assert_eq!(table(&workers), text);
        let expected = json!({
            "name": "repair", "task": "assign repairs", "state": "retrying", "runs": 12, "errors": 2,
            "last_run": { "ago_ms": 1500, "duration_us": 300 },
            "last_error": { "ago_ms": 1500, "message": "no majority" },
        });
        assert_eq!(serde_json::to_value(&workers[1]).unwrap(), expected);
    }

    #[test]
    fn a_duration_uses_the_largest_unit_that_it_reaches() {
        let texts = [999, 1000, 59_000, 60_000, 3_540_000, 3_600_000].map(|ms| duration(Duration::from_millis(ms)));
        assert_eq!(texts, ["999.0 ms", "1.0 s", "59.0 s", "1.0 min", "59.0 min", "1.0 h"]);
    }

    #[tokio::test]
    async fn an_older_leader_is_named_with_the_remedy() {
        let error = fetch(&client_of_old_leader()).await.err().unwrap().to_string();
        assert!(error.contains("cannot list its background workers: update the metadata servers"), "{error}");
    }
}
