//! Records the runs and errors of the workers, for administrators.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::protocol::workers::{FailingWorker, WorkerError, WorkerRun, WorkerState, WorkerStatus};
use parking_lot::Mutex;

/// A worker is reported once all of its runs have failed for this long.
const FAILING_AFTER: Duration = Duration::from_secs(60);
/// The same for failures that the worker expects, which usually end without help.
const EXPECTED_FAILING_AFTER: Duration = Duration::from_secs(600);

/// The status of every worker of one term.
#[derive(Default)]
pub(crate) struct WorkerStatuses {
    records: Mutex<Vec<Arc<Mutex<Record>>>>,
}

impl WorkerStatuses {
    pub(super) fn add(&self, name: &'static str, task: &'static str) -> Arc<Mutex<Record>> {
        let state = WorkerState::Waiting;
        let record = Record { name, task, state, runs: 0, last_run: None, errors: 0, last_error: None, streak: None };
        let record = Arc::new(Mutex::new(record));
        self.records.lock().push(record.clone());
        record
    }

    /// Returns the status of the workers, in the order in which they were added.
    pub(crate) fn list(&self, now: Duration) -> Vec<WorkerStatus> {
        self.records.lock().iter().map(|record| record.lock().status(now)).collect()
    }

    /// Returns the workers that keep failing.
    pub(crate) fn failing(&self, now: Duration) -> Vec<FailingWorker> {
        self.records.lock().iter().filter_map(|record| record.lock().failing(now)).collect()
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
    /// If the last run failed, the end of the first failed run since the last success, and how long failures of the
    /// last kind are tolerated.
    streak: Option<(Duration, Duration)>,
}

impl Record {
    /// Records the start of a run.
    pub(super) fn begin(&mut self) {
        self.state = WorkerState::Running;
    }

    /// Records the end of a run, and its error if it failed. The flag tells whether the worker expected the error.
    pub(super) fn end(&mut self, now: Duration, took: Duration, failure: Option<(&str, bool)>) {
        self.state = if failure.is_some() { WorkerState::Retrying } else { WorkerState::Waiting };
        self.runs += 1;
        self.last_run = Some((now, took));
        let since = self.streak.take().map_or(now, |(since, _)| since);
        if let Some((message, is_expected)) = failure {
            self.errors += 1;
            self.last_error = Some((now, message.to_owned()));
            self.streak = Some((since, if is_expected { EXPECTED_FAILING_AFTER } else { FAILING_AFTER }));
        }
    }

    fn failing(&self, now: Duration) -> Option<FailingWorker> {
        let ((since, tolerated), (last, error)) = self.streak.zip(self.last_error.as_ref())?;
        (last.saturating_sub(since) >= tolerated).then(|| FailingWorker {
            name: self.name.to_owned(),
            task: self.task.to_owned(),
            failing_s: now.saturating_sub(since).as_secs(),
            error: error.clone(),
        })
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
