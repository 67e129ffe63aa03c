//! Lets a call continue after its caller has timed out. This is the only module that keeps timed-out calls running. The
//! application gets a reply within the timeout, but the call still runs to completion. This is necessary because the
//! cluster may already have applied the call's change, and the client must then update its own state to match. The
//! lower layers are therefore sequential code that is never cancelled. However, a call starts no further change once it
//! has timed out ([`check_deadline`]).

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::cluster::ClientError;
use cairn_net::transport::Transport;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

tokio::task_local! {
    static DEADLINE: Deadline;
}

/// Tells whether a call has timed out for the application.
#[derive(Clone)]
pub(crate) struct Deadline {
    has_passed: Arc<AtomicBool>,
    limit: Duration,
}

impl Deadline {
    /// Returns the deadline of the current call. Work that does not come from an application has none.
    pub(crate) fn current() -> Option<Self> {
        DEADLINE.try_with(Clone::clone).ok()
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.has_passed.load(Ordering::SeqCst)
    }

    /// Works like [`check_deadline`] in any task.
    pub(crate) fn check(&self, what: &'static str) -> Result<(), ClientError> {
        if self.has_passed() { Err(timed_out(what, self.limit)) } else { Ok(()) }
    }
}

/// The timeout of an application's call. The timeout is paused while file data is being transferred to or from the
/// cluster. A large file on a low-bandwidth link can therefore take as long as it needs.
#[derive(Clone)]
pub struct Bound {
    limit: Duration,
    transport: Option<Arc<dyn Transport>>,
}

impl Bound {
    /// Creates a timeout. If `transport` is `None`, transfers do not extend it.
    pub fn new(limit: Duration, transport: Option<Arc<dyn Transport>>) -> Self {
        Self { limit, transport }
    }

    /// Returns a copy of this timeout with a different, typically shorter, limit.
    #[must_use]
    pub fn of(&self, limit: Duration) -> Self {
        Self { limit, ..self.clone() }
    }

    /// Waits for `work`. Returns `None` if the timeout expires first.
    pub async fn wait<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        match &self.transport {
            Some(transport) => TransferTimeout::new(&**transport, None, self.limit).wait(work).await,
            None => tokio::time::timeout(self.limit, work).await.ok(),
        }
    }
}

impl From<Duration> for Bound {
    fn from(limit: Duration) -> Self {
        Self::new(limit, None)
    }
}

/// Runs a call to completion. `answer` is called with the result, or with `TimedOut` when the timeout expires. `answer`
/// hands the result back if it cannot deliver the result to the application. If the call succeeded but its result did
/// not reach the application, the result is passed to `undo`.
pub async fn answer_within<T, U: Future<Output = ()>>(
    bound: impl Into<Bound>,
    what: &'static str,
    call: impl Future<Output = Result<T, ClientError>>,
    answer: impl FnOnce(Result<T, ClientError>) -> Result<(), Result<T, ClientError>>,
    undo: impl FnOnce(T) -> U,
) {
    let (bound, has_timed_out) = (bound.into(), Arc::new(AtomicBool::new(false)));
    let mut call = pin!(DEADLINE.scope(Deadline { has_passed: has_timed_out.clone(), limit: bound.limit }, call));
    let late = match bound.wait(&mut call).await {
        Some(result) => answer(result).err(),
        None => {
            has_timed_out.store(true, Ordering::SeqCst);
            // The error can be dropped if the caller no longer waits for it.
            let _ = answer(Err(timed_out(what, bound.limit)));
            Some(call.await)
        }
    };
    if let Some(Ok(late)) = late {
        undo(late).await;
    }
}

/// Runs a call to completion under a new timeout, which replaces that of the current call for [`check_deadline`].
pub(crate) async fn with_new_deadline<T>(bound: Bound, call: impl Future<Output = T>) -> T {
    let deadline = Deadline { has_passed: Arc::default(), limit: bound.limit };
    let mut call = pin!(DEADLINE.scope(deadline.clone(), call));
    if let Some(result) = bound.wait(&mut call).await {
        return result;
    }
    deadline.has_passed.store(true, Ordering::SeqCst);
    call.await
}

/// Like [`answer_within`], but returns the result to the caller. The call continues even if the returned future is
/// dropped.
pub async fn run_detached<T: Send + 'static, U: Future<Output = ()> + Send + 'static>(
    bound: impl Into<Bound>,
    what: &'static str,
    call: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    undo: impl FnOnce(T) -> U + Send + 'static,
) -> Result<T, ClientError> {
    let (answer_to, answer) = oneshot::channel();
    spawn_eagerly(what, answer_within(bound.into(), what, call, |result| answer_to.send(result), undo));
    answer.await.unwrap_or_else(|_| Err(ClientError::Protocol { reason: format!("{what}: the call panicked") }))
}

/// Runs a task on this thread until the task first has to wait, and then moves the task to the current runtime.
/// Switching to the runtime and back takes longer than most calls do. Returns whether the task had to wait.
pub fn spawn_eagerly(what: &'static str, task: impl Future<Output = ()> + Send + 'static) -> bool {
    poll_or_spawn(what, Box::pin(task))
}

/// This is not generic, so that all calls share its code.
fn poll_or_spawn(what: &'static str, mut task: BoxFuture<'static, ()>) -> bool {
    // Polling with a no-op waker is safe. If the task is pending, it is spawned on the runtime, which polls the task
    // again with a real waker.
    match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(&mut Context::from_waker(Waker::noop())))) {
        Ok(Poll::Ready(())) => false,
        Ok(Poll::Pending) => {
            tokio::spawn(task);
            true
        }
        // Catching the panic drops the reply, so the application gets EIO. An uncaught panic on this thread would end
        // the mount.
        Err(_) => {
            tracing::error!(operation = what, "a request panicked");
            false
        }
    }
}

/// Checks that the current call has not timed out. A call that may have waited must run this check before changing
/// anything. Otherwise a call that has timed out could overwrite a newer change that the application made after the
/// timeout.
///
/// # Errors
/// Returns `TimedOut` if the call has timed out for the application.
pub fn check_deadline(what: &'static str) -> Result<(), ClientError> {
    DEADLINE.try_with(|deadline| deadline.check(what)).unwrap_or(Ok(()))
}

/// Runs a call that changes nothing. When the timeout expires, the call is cancelled and releases its resources.
pub async fn end_within<T>(bound: Bound, what: &'static str, call: impl Future<Output = T>) -> Result<T, ClientError> {
    bound.wait(call).await.ok_or_else(|| timed_out(what, bound.limit))
}

fn timed_out(what: &'static str, waited: Duration) -> ClientError {
    ClientError::TimedOut { what, waited, tried: "the call's timeout expired".to_owned() }
}

/// Does nothing. This is the `undo` function for calls whose result does not need to be undone.
pub async fn keep<T>(_late: T) {}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    const MOMENT: Duration = Duration::from_millis(20);

    /// Runs a call that takes `moments` times `MOMENT`, and adds `moments` to `undone` if its result is undone.
    async fn call(bound: Duration, moments: u32, undone: &Arc<AtomicU32>) -> Result<u32, ClientError> {
        let call = async move {
            tokio::time::sleep(MOMENT * moments).await;
            Ok(moments)
        };
        let undone = undone.clone();
        let undo = move |moments| async move {
            undone.fetch_add(moments, Ordering::SeqCst);
        };
        run_detached(bound, "test", call, undo).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_result_that_nobody_got_is_undone() {
        for (moments, is_late) in [(1, false), (3, true)] {
            let undone = Arc::<AtomicU32>::default();
            let result = call(MOMENT * 2, moments, &undone).await;
            assert_eq!(matches!(result, Err(ClientError::TimedOut { .. })), is_late, "{result:?}");
            tokio::time::sleep(MOMENT * 4).await;
            assert_eq!(undone.load(Ordering::SeqCst), if is_late { moments } else { 0 });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_has_gone_is_one_that_got_nothing() {
        let undone = Arc::<AtomicU32>::default();
        let gave_up = tokio::time::timeout(MOMENT / 2, call(MOMENT * 9, 1, &undone)).await;
        assert!(gave_up.is_err());
        tokio::time::sleep(MOMENT * 4).await;
        assert_eq!(undone.load(Ordering::SeqCst), 1);
    }
}
