//! Reports the background workers of the metadata leader. This is part of the `Admin` service.

use serde::{Deserialize, Serialize};

/// The status of a background worker. The counts start at 0 when a server becomes the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// The name of the worker.
    pub name: String,
    /// What the worker does, as a phrase that starts with a verb.
    pub task: String,
    /// The worker's current state.
    pub state: WorkerState,
    /// The number of completed runs, including those that failed or found no work.
    pub runs: u64,
    /// The last completed run.
    pub last_run: Option<WorkerRun>,
    /// The number of runs that failed.
    pub errors: u64,
    /// The error of the last run that failed.
    pub last_error: Option<WorkerError>,
}

/// The state of a background worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerState {
    /// The worker is waiting for its next run.
    Waiting,
    /// A run is in progress.
    Running,
    /// The last run failed, and the worker is waiting for its next run.
    Retrying,
}

impl WorkerState {
    /// Returns the name of the state for text and JSON output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Retrying => "retrying",
        }
    }
}

/// A completed run of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRun {
    /// The milliseconds since the run ended.
    pub ago_ms: u64,
    /// The duration of the run in microseconds.
    pub duration_us: u64,
}

/// The error of a worker's run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerError {
    /// The milliseconds since the run ended.
    pub ago_ms: u64,
    /// The error message.
    pub message: String,
}

/// A background worker whose runs have all failed for some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingWorker {
    /// The name of the worker.
    pub name: String,
    /// What the worker does, as a phrase that starts with a verb.
    pub task: String,
    /// The seconds since the first of the failed runs.
    pub failing_s: u64,
    /// The error of the last run.
    pub error: String,
}
