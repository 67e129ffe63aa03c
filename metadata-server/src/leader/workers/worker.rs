//! The interface between a background worker and its runner.

use std::fmt::Display;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;

use crate::leader::leadership::Term;

/// Work that the leader repeats throughout its term. When the term ends, the worker is dropped, even in the middle of a
/// run. The next leader must therefore be able to repeat any part of the work.
///
/// `T` is the state that the work needs. Only the runner's tests use a type other than [`Term`].
pub(crate) trait Worker<T = Term>: Send {
    /// The name that `cairnctl workers` shows.
    const NAME: &'static str;
    /// What the worker does, as a phrase that starts with a verb. The log reports a failure as "cannot TASK yet".
    const TASK: &'static str;
    /// The delay after a run that returned [`Next::Idle`] or failed.
    const INTERVAL: Duration;
    /// Whether the worker also waits before its first run.
    const WAITS_FIRST: bool = false;

    /// Does the work that is due, or a part of it.
    fn run(&mut self, term: &T) -> impl Future<Output = Result<Next, Failure>> + Send;

    /// Waits between two runs. A worker that reacts to events overrides this method.
    fn wait(&mut self, _term: &T, delay: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(delay)
    }
}

/// Determines when a worker runs again.
#[derive(Clone, Copy)]
pub(crate) enum Next {
    /// The worker runs again after its [`Worker::INTERVAL`].
    Idle,
    /// The worker runs again after this delay.
    After(Duration),
    /// The delay is `factor` times the duration of the run, which limits the load that the worker causes. The delay is
    /// at least `min` and at most the worker's [`Worker::INTERVAL`].
    Throttled { factor: u32, min: Duration },
}

/// The error of a run.
pub(crate) struct Failure {
    pub(super) message: String,
    pub(super) is_expected: bool,
}

impl Failure {
    /// Creates a failure that is logged as a warning.
    pub(crate) fn new(error: impl Display) -> Self {
        Self { message: error.to_string(), is_expected: false }
    }

    /// Creates a failure that is logged only at the debug level, because it needs no attention or is reported
    /// elsewhere. The status reports it only if it lasts much longer than other failures.
    pub(crate) fn expected(error: impl Display) -> Self {
        Self { message: error.to_string(), is_expected: true }
    }
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        Self::new(error)
    }
}
