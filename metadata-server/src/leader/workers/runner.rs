//! Runs all workers concurrently within one task.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::Poll;
use std::time::Duration;

use cairn_proto::clock::Clock;
use cairn_runtime::telemetry::metric_names as names;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::status::{Record, WorkerStatuses};
use super::worker::{Failure, Next, Worker};
use crate::stalls::{self, Activity};

/// The workers of one term.
pub(crate) struct Runner<'t, T> {
    term: &'t T,
    clock: &'t dyn Clock,
    statuses: &'t WorkerStatuses,
    /// The name and the loop of each worker.
    loops: VecDeque<(&'static str, BoxFuture<'t, !>)>,
}

impl<'t, T: Sync> Runner<'t, T> {
    pub(crate) fn new(term: &'t T, clock: &'t dyn Clock, statuses: &'t WorkerStatuses) -> Self {
        Self { term, clock, statuses, loops: VecDeque::new() }
    }

    /// Adds a worker, which starts when [`Self::run`] is called.
    pub(crate) fn with<W: Worker<T> + 't>(mut self, mut worker: W) -> Self {
        let Self { term, clock, statuses, .. } = self;
        let status = statuses.add(W::NAME, W::TASK);
        let work = Box::pin(async move {
            if W::WAITS_FIRST {
                worker.wait(term, W::INTERVAL).await;
            }
            loop {
                let begun = clock.monotonic();
                status.lock().begin();
                let result = worker.run(term).await;
                let delay = end_run((W::NAME, W::TASK, W::INTERVAL), &status, begun..clock.monotonic(), result);
                worker.wait(term, delay).await;
            }
        });
        self.loops.push_back((W::NAME, work));
        self
    }

    /// Runs the workers until the returned future is dropped.
    pub(crate) async fn run(mut self) -> ! {
        // This loop spawns no task and makes no random choice, so a simulation sees the same order in every replay. The
        // workers take turns at being polled first. Otherwise a busy worker at the front could always use up the task's
        // Tokio scheduling budget and starve the other workers.
        std::future::poll_fn(|context| {
            for (name, worker) in &mut self.loops {
                let _mark = stalls::begin(Activity::Worker(name));
                let _ = worker.as_mut().poll(context);
            }
            self.loops.rotate_left(self.loops.len().min(1));
            Poll::Pending
        })
        .await
    }
}

/// Records a run, and returns the delay before the next one. This is not generic, so that all workers share its code.
fn end_run(
    (name, task, interval): (&str, &str, Duration),
    status: &Mutex<Record>,
    run: Range<Duration>,
    result: Result<Next, Failure>,
) -> Duration {
    let took = run.end.saturating_sub(run.start);
    let failure = result.as_ref().err().map(|failure| (failure.message.as_str(), failure.is_expected));
    status.lock().end(run.end, took, failure);
    metrics::counter!(names::WORKER_RUNS).increment(1);
    match result {
        Ok(Next::Idle) => interval,
        Ok(Next::After(delay)) => delay,
        Ok(Next::Throttled { factor, min }) => (took * factor).min(interval).max(min),
        Err(failure) => {
            log(name, task, &failure);
            interval
        }
    }
}

fn log(worker: &str, task: &str, failure: &Failure) {
    if failure.is_expected {
        tracing::debug!(worker, error = %failure.message, "cannot {task} yet; retrying");
    } else {
        tracing::warn!(worker, error = %failure.message, "cannot {task} yet; retrying");
    }
}
