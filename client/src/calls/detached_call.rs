//! Lets a call continue after its caller has timed out. The application gets a reply within the timeout, but the call
//! still runs to completion. This is necessary because the cluster may already have applied the call's change, and the
//! client must then update its own state to match. The lower layers are therefore sequential code that is never
//! cancelled. However, a call starts no further change once it is late ([`super::context`]).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{self, Poll, Waker};
use std::time::Duration;

use cairn_net::transport::Transport;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use super::context::{Context, Deadline, timed_out};
use crate::cluster::ClientError;

/// The timeout of an application's call. The timeout is paused while file data is being transferred to or from the
/// cluster. A large file on a low-bandwidth link can therefore take as long as it needs.
#[derive(Clone)]
pub struct Bound {
    /// `None` means that the timeout never expires.
    limit: Option<Duration>,
    transport: Option<Arc<dyn Transport>>,
}

impl Bound {
    /// Creates a timeout. If `transport` is `None`, transfers do not extend it.
    pub fn new(limit: Duration, transport: Option<Arc<dyn Transport>>) -> Self {
        Self { limit: Some(limit), transport }
    }

    /// Returns a copy of this timeout with a different, typically shorter, limit.
    #[must_use]
    pub fn of(&self, limit: Duration) -> Self {
        Self { limit: Some(limit), ..self.clone() }
    }

    /// Returns a timeout that never expires if `is_lifted` is true, and otherwise this one.
    #[must_use]
    pub(crate) fn lifted_if(self, is_lifted: bool) -> Self {
        Self { limit: self.limit.filter(|_| !is_lifted), ..self }
    }

    /// Waits for `work`. Returns `None` if the timeout expires first.
    pub async fn wait<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let Some(limit) = self.limit else { return Some(work.await) };
        match &self.transport {
            Some(transport) => TransferTimeout::new(&**transport, None, limit).wait(work).await,
            None => cairn_runtime::pauses::timeout(limit, work).await,
        }
    }
}

impl From<Duration> for Bound {
    fn from(limit: Duration) -> Self {
        Self::new(limit, None)
    }
}

/// Runs a call to completion under a new deadline. If `bound` expires first, the deadline passes, and `expired` is called.
pub(crate) async fn with_new_deadline<T>(bound: &Bound, call: impl Future<Output = T>, expired: impl FnOnce()) -> T {
    let deadline = Deadline::default();
    let mut call = pin!(Context { deadline: Some(deadline.clone()), ..Context::current() }.scope(call));
    if let Some(result) = bound.wait(&mut call).await {
        return result;
    }
    deadline.pass(bound.limit.unwrap_or_default());
    expired();
    call.await
}

/// Returns the result of a call, or `TimedOut` when the timeout expires. The call continues then, and also if the returned
/// future is dropped. If it succeeds and the caller does not get the result, the result is passed to `undo`.
pub async fn run_detached<T: Send + 'static, U: Future<Output = ()> + Send + 'static>(
    bound: impl Into<Bound>,
    what: &'static str,
    call: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    undo: impl FnOnce(T) -> U + Send + 'static,
) -> Result<T, ClientError> {
    let (bound, (answer_to, answer)) = (bound.into(), oneshot::channel());
    spawn_eagerly(what, async move {
        let mut answer_to = Some(answer_to);
        let mut send = |result| answer_to.take().map(|to| to.send(result));
        let waited = bound.limit.unwrap_or_default();
        let result = with_new_deadline(&bound, call, || drop(send(Err(timed_out(what, waited))))).await;
        send(result.map(|value| Unclaimed(Some(value), Some(Box::new(move |value| Box::pin(undo(value)))))));
    });
    let panicked = || ClientError::Protocol { reason: format!("{what}: the call panicked") };
    answer.await.map_err(|_| panicked())??.0.take().ok_or_else(panicked)
}

/// A result on its way to the caller. It is undone if it is dropped, even after it has been sent.
struct Unclaimed<T>(Option<T>, Option<Undo<T>>);

type Undo<T> = Box<dyn FnOnce(T) -> BoxFuture<'static, ()> + Send>;

impl<T> Drop for Unclaimed<T> {
    fn drop(&mut self) {
        if let Some((late, undo)) = self.0.take().zip(self.1.take()) {
            spawn_eagerly("undo", Context::default().scope(undo(late)));
        }
    }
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
    match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(&mut task::Context::from_waker(Waker::noop())))) {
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

/// Does nothing. This is the `undo` function for calls whose result does not need to be undone.
pub async fn keep<T>(_late: T) {}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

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

    #[tokio::test(start_paused = true)]
    async fn a_result_is_undone_if_its_caller_leaves_after_it_was_sent() {
        let undone = Arc::<AtomicU32>::default();
        let mut waiting = Box::pin(call(MOMENT * 9, 1, &undone));
        assert!(futures::poll!(&mut waiting).is_pending());
        tokio::time::sleep(MOMENT * 4).await;
        drop(waiting);
        assert_eq!(undone.load(Ordering::SeqCst), 1);
    }
}
