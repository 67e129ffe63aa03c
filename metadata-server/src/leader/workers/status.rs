//! Records the runs and errors of the workers, for administrators.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::protocol::workers::{WorkerError, WorkerRun, WorkerState, WorkerStatus};
use parking_lot::Mutex;

/// The status of every worker of one term.
#[derive(Default)]
pub(crate) struct WorkerStatuses {
    records: Mutex<Vec<Arc<Mutex<Record>>>>,
}

impl WorkerStatuses {
    pub(super) fn add(&self, name: &'static str, task: &'static str) -> Arc<Mutex<Record>> {
        let state = WorkerState::Waiting;
        let record = Record { name, task, state, runs: 0, last_run: None, errors: 0, last_error: None };
        let record = Arc::new(Mutex::new(record));
        self.records.lock().push(record.clone());
        record
    }

    /// Returns the status of the workers, in the order in which they were added.
    pub(crate) fn list(&self, now: Duration) -> Vec<WorkerStatus> {
        self.records.lock().iter().map(|record| record.lock().status(now)).collect()
    }
}

/// The history of one worker. Times are readings of the monotonic clock.
pub(super) struct Record {
    name: &'static str,
    task: &'static str,
    state: WorkerState,
    runs: u64,
    /// The end and the duration of the last completed run.
    last_run: Option<(Duration, Duration)>,
    errors: u64,
    last_error: Option<(Duration, String)>,
}

impl Record {
    /// Records the start of a run.
    pub(super) fn begin(&mut self) {
        self.state = WorkerState::Running;
    }

    /// Records the end of a run, and its error if it failed.
    pub(super) fn end(&mut self, now: Duration, took: Duration, error: Option<String>) {
        self.state = if error.is_some() { WorkerState::Retrying } else { WorkerState::Waiting };
        self.runs += 1;
        self.last_run = Some((now, took));
        if let Some(error) = error {
            self.errors += 1;
            self.last_error = Some((now, error));
        }
    }

    /// Records that the worker will not run again.
    pub(super) fn finish(&mut self) {
        self.state = WorkerState::Finished;
    }

    fn status(&self, now: Duration) -> WorkerStatus {
        let ago_ms = |at| now.saturating_sub(at).as_millis() as u64;
        let run = |(at, took): (_, Duration)| WorkerRun { ago_ms: ago_ms(at), duration_us: took.as_micros() as u64 };
        WorkerStatus {
            name: self.name.to_owned(),
            task: self.task.to_owned(),
            state: self.state,
            runs: self.runs,
            last_run: self.last_run.map(run),
            errors: self.errors,
            last_error: self.last_error.clone().map(|(at, message)| WorkerError { ago_ms: ago_ms(at), message }),
        }
    }
}
