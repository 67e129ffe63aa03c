//! Calls outlive their callers here, and nowhere else. A program gets its answer within a bound. The call runs to its
//! end all the same: the cluster may have made the change, and what this mount knows has to follow it. So everything
//! below is straight-line code that nobody cancels. But it begins nothing more for a program that has given up
//! ([`still_wanted`]).

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cairn_common::client::ClientError;
use cairn_common::transport::Transport;
use cairn_common::transport::patience::Patience;
use tokio::sync::oneshot;

tokio::task_local! {
    /// Whether the program of the running call has given up, and how long it waits while nothing moves.
    static WAITS: (Arc<AtomicBool>, Duration);
}

/// How long a program waits for a call. While file data moves to or from the cluster that time stands still: a large file
/// on a thin link takes as long as it takes.
#[derive(Clone)]
pub struct Bound {
    limit: Duration,
    transport: Option<Arc<dyn Transport>>,
}

impl Bound {
    /// None: nothing makes time stand still.
    pub fn new(limit: Duration, transport: Option<Arc<dyn Transport>>) -> Self {
        Self { limit, transport }
    }

    /// The same, but shorter.
    #[must_use]
    pub fn of(&self, limit: Duration) -> Self {
        Self { limit, ..self.clone() }
    }

    /// Waits for something. None: the time is over.
    pub async fn wait<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        match &self.transport {
            Some(transport) => Patience::new(&**transport, None, self.limit).wait(work).await,
            None => tokio::time::timeout(self.limit, work).await.ok(),
        }
    }
}

impl From<Duration> for Bound {
    fn from(limit: Duration) -> Self {
        Self::new(limit, None)
    }
}

/// Runs a call to its end. `answer` gets its result, or `TimedOut` when the bound is over, and gives a result back that
/// nobody is there to take. What comes too late is no program's: `undo` gets it.
pub async fn answer_within<T, U: Future<Output = ()>>(
    bound: impl Into<Bound>,
    what: &'static str,
    call: impl Future<Output = Result<T, ClientError>>,
    answer: impl FnOnce(Result<T, ClientError>) -> Result<(), Result<T, ClientError>>,
    undo: impl FnOnce(T) -> U,
) {
    let (bound, has_given_up) = (bound.into(), Arc::new(AtomicBool::new(false)));
    let mut call = pin!(WAITS.scope((has_given_up.clone(), bound.limit), call));
    let late = match bound.wait(&mut call).await {
        Some(result) => answer(result).err(),
        None => {
            has_given_up.store(true, Ordering::SeqCst);
            // Who is gone does not need it.
            let _ = answer(Err(timed_out(what, bound.limit)));
            Some(call.await)
        }
    };
    if let Some(Ok(late)) = late {
        undo(late).await;
    }
}

/// The same for a caller that waits for the result. The call goes on also if the returned future is dropped.
pub async fn outlive<T: Send + 'static, U: Future<Output = ()> + Send + 'static>(
    bound: impl Into<Bound>,
    what: &'static str,
    call: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    undo: impl FnOnce(T) -> U + Send + 'static,
) -> Result<T, ClientError> {
    let (answer_to, answer) = oneshot::channel();
    begin_here(what, answer_within(bound.into(), what, call, |result| answer_to.send(result), undo));
    answer.await.unwrap_or_else(|_| Err(ClientError::Protocol { reason: format!("{what}: the call has panicked") }))
}

/// Runs a task on this thread until it has to wait, and from there on the current runtime: a hop onto that and back costs
/// more than most calls. Answers whether it had to wait.
pub fn begin_here(what: &'static str, task: impl Future<Output = ()> + Send + 'static) -> bool {
    let mut task = Box::pin(task);
    // Whoever would be woken by what happens before it is polled again is polled again all the same.
    match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(&mut Context::from_waker(Waker::noop())))) {
        Ok(Poll::Ready(())) => false,
        Ok(Poll::Pending) => {
            tokio::spawn(task);
            true
        }
        // A dropped reply is an EIO; a panic here would end the mount.
        Err(_) => {
            tracing::error!(operation = what, "a request panicked");
            false
        }
    }
}

/// To be asked before a call changes something, if it may have waited. A program that has given up may have gone on with
/// something newer, which the change would overtake.
///
/// # Errors
/// `TimedOut`: it has.
pub fn still_wanted(what: &'static str) -> Result<(), ClientError> {
    let waited = WAITS.try_with(|(has_given_up, limit)| has_given_up.load(Ordering::SeqCst).then_some(*limit));
    match waited {
        Ok(Some(limit)) => Err(timed_out(what, limit)),
        // Or nobody's program has called.
        _ => Ok(()),
    }
}

/// For calls that change nothing: they end with the bound, and give free what they hold.
pub async fn end_within<T>(bound: Bound, what: &'static str, call: impl Future<Output = T>) -> Result<T, ClientError> {
    bound.wait(call).await.ok_or_else(|| timed_out(what, bound.limit))
}

fn timed_out(what: &'static str, waited: Duration) -> ClientError {
    ClientError::TimedOut { what, waited, tried: "the bound of the call is over".to_owned() }
}

/// For calls whose result needs no undoing.
pub async fn keep<T>(_late: T) {}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    const MOMENT: Duration = Duration::from_millis(20);

    /// A call that takes some moments, and a count of what was undone.
    fn call(moments: u32) -> (impl Future<Output = Result<u32, ClientError>>, Arc<AtomicU32>) {
        let call = async move {
            tokio::time::sleep(MOMENT * moments).await;
            Ok(moments)
        };
        (call, Arc::default())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_result_that_nobody_got_is_undone() {
        for (moments, is_late) in [(1, false), (3, true)] {
            let (call, undone) = call(moments);
            let count = undone.clone();
            let undo = move |moments| async move {
                count.fetch_add(moments, Ordering::SeqCst);
            };
            let result = outlive(MOMENT * 2, "test", call, undo).await;
            assert_eq!(matches!(result, Err(ClientError::TimedOut { .. })), is_late, "{result:?}");
            tokio::time::sleep(MOMENT * 4).await;
            assert_eq!(undone.load(Ordering::SeqCst), if is_late { moments } else { 0 });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_has_gone_is_one_that_got_nothing() {
        let (call, undone) = call(1);
        let count = undone.clone();
        let undo = move |moments| async move {
            count.fetch_add(moments, Ordering::SeqCst);
        };
        let gave_up = tokio::time::timeout(MOMENT / 2, outlive(MOMENT * 9, "test", call, undo)).await;
        assert!(gave_up.is_err());
        tokio::time::sleep(MOMENT * 4).await;
        assert_eq!(undone.load(Ordering::SeqCst), 1);
    }
}
