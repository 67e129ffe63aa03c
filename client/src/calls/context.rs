//! The context of an application's call: its user and its deadline. The context belongs to the task that runs the call,
//! so work that the call spawns has none.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::cluster::ClientError;

/// Stands for a user or a group that the client cannot determine. Linux never assigns this ID.
pub const UNKNOWN_ID: u32 = u32::MAX;

tokio::task_local! {
    static CURRENT: Context;
    static THREAD: u32;
}

/// What every layer may need to know about the current call.
#[derive(Clone, Default)]
pub(crate) struct Context {
    pub(crate) user: Option<u32>,
    /// Work that does not come from an application has no deadline.
    pub(crate) deadline: Option<Deadline>,
}

impl Context {
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Clone::clone).unwrap_or_default()
    }

    pub(crate) fn scope<F: Future>(self, call: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, call)
    }
}

/// Tells whether a call is late, which means that it has failed for the application and is still running.
#[derive(Clone, Default)]
pub(crate) struct Deadline(Arc<Mutex<Stage>>);

enum Stage {
    /// These steps must precede the response if the deadline passes.
    Ahead(Vec<Box<dyn FnOnce() + Send>>),
    /// The application has waited for this time.
    Passed(Duration),
}

impl Default for Stage {
    fn default() -> Self {
        Self::Ahead(Vec::new())
    }
}

impl Deadline {
    pub(crate) fn has_passed(&self) -> bool {
        matches!(*self.0.lock(), Stage::Passed(_))
    }

    /// Works like [`check_deadline`] in any task.
    pub(crate) fn check(&self, what: &'static str) -> Result<(), ClientError> {
        if let Stage::Passed(waited) = *self.0.lock() { Err(timed_out(what, waited)) } else { Ok(()) }
    }

    /// Makes the call late. This precedes the response.
    pub(crate) fn pass(&self, waited: Duration) {
        let before = std::mem::replace(&mut *self.0.lock(), Stage::Passed(waited));
        if let Stage::Ahead(steps) = before {
            steps.into_iter().for_each(|step| step());
        }
    }

    /// Runs `step` when the call becomes late, or now if it is late already.
    pub(crate) fn when_passed(&self, step: impl FnOnce() + Send + 'static) {
        if let Stage::Ahead(steps) = &mut *self.0.lock() {
            return steps.push(Box::new(step));
        }
        step();
    }
}

pub(crate) fn timed_out(what: &'static str, waited: Duration) -> ClientError {
    ClientError::TimedOut { what, waited, tried: "the call's timeout expired, or its caller was killed".to_owned() }
}

/// Checks that the current call is not late. A call that may have waited must run this check before changing anything.
/// It could otherwise overwrite a newer change that the application made after the timeout.
pub(crate) fn check_deadline(what: &'static str) -> Result<(), ClientError> {
    CURRENT.try_with(|context| context.deadline.as_ref().map_or(Ok(()), |it| it.check(what))).unwrap_or(Ok(()))
}

/// Runs a call on behalf of a user. The cluster's audit log records which user removed or renamed a file.
pub async fn on_behalf_of<T>(user: u32, call: impl Future<Output = T>) -> T {
    Context { user: Some(user).filter(|user| *user != UNKNOWN_ID), ..Context::current() }.scope(call).await
}

/// Runs a request that a thread has sent through the kernel. Thread 0 stands for all that the client cannot see.
pub fn in_thread<F: Future>(thread: u32, request: F) -> impl Future<Output = F::Output> {
    THREAD.scope(thread, request)
}

/// Returns the thread that has sent the current request, if it comes from the kernel.
pub(crate) fn thread() -> Option<u32> {
    THREAD.try_with(|thread| *thread).ok()
}

/// Returns the user on whose behalf the current call runs, if it is known.
pub(crate) fn user() -> Option<u32> {
    CURRENT.try_with(|context| context.user).ok().flatten()
}
