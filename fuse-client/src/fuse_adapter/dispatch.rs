//! Runs a request with a timeout, metrics and logging. If a request can be served from memory, the thread that read the
//! request also handles it. A handoff to the async runtime and back takes longer than most requests.

use std::sync::Arc;
use std::time::Instant;

use cairn_client::calls::detached_call::{answer_within, keep, spawn_eagerly};
use cairn_client::calls::errno::errno;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::gate::Access;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;
use fuser::Errno;
use futures::FutureExt;

use super::FuseAdapter;
use super::traffic::{load, meters};

impl FuseAdapter {
    /// Returns the work of a call that changes nothing. If the session ends during the call, the call is repeated on
    /// the next `Filesystem`.
    pub(crate) fn query<T, F, C>(&self, call: C) -> impl Future<Output = Result<T, ClientError>> + Send + use<T, F, C>
    where
        T: Send,
        F: Future<Output = Result<T, ClientError>> + Send,
        C: Fn(Arc<Filesystem>) -> F + Send,
    {
        let (serving, calls) = (self.serving.clone(), self.kernel.moved.calls.clone());
        async move {
            loop {
                let filesystem = serving.ready().await?;
                let attempt = calls.during(call(filesystem.clone()));
                match attempt.await {
                    Err(ClientError::SessionFenced { .. }) if filesystem.has_lost_its_session() => {}
                    result => return result,
                }
            }
        }
    }

    /// Runs `work` to completion. `reply` receives the result, or ETIMEDOUT if the timeout expires first. `work` starts
    /// on this thread and continues on the runtime if it has to wait. `work` must not compute for long before its first
    /// wait, because that would delay other requests (see [`Self::run_on_runtime`]).
    pub(crate) fn run<T: Send + 'static>(
        &self,
        operation: &'static str,
        request: RequestId,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        self.run_or_undo(operation, request, work, reply, keep);
    }

    /// Works like `run`, for work that must be undone if the kernel does not receive the result. If the work finishes
    /// after the kernel has already received ETIMEDOUT, the result is passed to `undo`.
    pub(crate) fn run_or_undo<T: Send + 'static, U: Future<Output = ()> + Send + 'static>(
        &self,
        operation: &'static str,
        request: RequestId,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
        undo: impl FnOnce(T) -> U + Send + 'static,
    ) {
        // The future is several kilobytes in size. Without the box, each wrapping future would copy those bytes,
        // and would be compiled again for each kind of work.
        let work = Access::during(work).boxed();
        let (delay, bound, answer) = (self.take_delay(), self.bound.clone(), answer(operation, request, reply));
        self.begin(operation, async move {
            if let Some(delay) = delay
                && !delay.await
            {
                let _ = answer(Err(FsError::Io.into()));
                return;
            }
            answer_within(bound, operation, work, answer, undo).await;
        });
    }

    /// Like `run`, for work that enforces its own timeout and sends its own reply. The caller wraps the part that needs
    /// the `Filesystem` in [`Access::during`].
    pub(crate) fn begin(&self, operation: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        // Timers and tasks that the work starts must belong to the runtime.
        let _runtime = self.runtime.enter();
        if spawn_eagerly(operation, self.in_flight.during(work)) {
            self.cpu_affinity.waits();
        }
    }

    /// Works like `run`, for work that computes for a long time before it waits. All of the work runs on the runtime.
    pub(crate) fn run_on_runtime<T: Send + 'static>(
        &self,
        operation: &'static str,
        request: RequestId,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        self.cpu_affinity.waits();
        let work = Access::during(work).boxed();
        let work = answer_within(self.bound.clone(), operation, work, answer(operation, request, reply), keep);
        cairn_runtime::task::spawn_on(&self.runtime, self.in_flight.during(work));
    }
}

/// Starts timing a request, and returns a callback that passes the request's result to `reply`. The callback never
/// fails, because the kernel always accepts the reply.
fn answer<T>(
    operation: &'static str,
    request: RequestId,
    reply: impl FnOnce(Result<T, Errno>),
) -> impl FnOnce(Result<T, ClientError>) -> Result<(), Result<T, ClientError>> {
    let (begun, measured) = (Instant::now(), load::take());
    move |result| {
        reply(finish(operation, request, begun, result));
        drop(measured);
        Ok(())
    }
}

/// Records a result in the metrics and the log, and converts an error to an errno for the kernel.
pub(crate) fn finish<T>(
    operation: &'static str,
    request: RequestId,
    begun: Instant,
    result: Result<T, ClientError>,
) -> Result<T, Errno> {
    meters::count(operation, result.is_ok(), begun.elapsed());
    result.map_err(|error| failure(operation, request, error))
}

fn failure(operation: &str, request: RequestId, error: ClientError) -> Errno {
    match &error {
        // File system errors are normal results and are logged only for debugging. An operator should see any other
        // error.
        ClientError::Fs(error) => tracing::debug!(operation, %request, %error, "responded with an error"),
        ClientError::ReadOnly => tracing::debug!(operation, %request, %error, "responded with an error"),
        error => tracing::warn!(operation, %request, %error, "request failed"),
    }
    Errno::from_i32(errno(&error))
}
