//! Runs one request, bounded, counted and logged. What can be answered from memory is answered on the
//! thread that read the request: a hop onto the runtime and back costs more than most answers.

use std::future::Future;
use std::time::Instant;

use cairn_common::client::ClientError;
use cairn_common::ids::RequestId;
use fuser::Errno;

use super::{FuseAdapter, fuse_errno, meters};
use crate::errno::errno;
use crate::outlive::{answer_within, begin_here, keep};

impl FuseAdapter {
    /// Runs `work` to its end; `reply` gets its result, or ETIMEDOUT when the bound is over. `work` is begun on this
    /// thread and goes on on the runtime if it has to wait: before it waits it must not compute for long,
    /// or it holds up other requests (see [`Self::run_apart`]).
    pub(super) fn run<T: Send + 'static>(
        &self,
        operation: &'static str,
        request: RequestId,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        self.run_or_undo(operation, request, work, reply, keep);
    }

    /// The same for work whose result the kernel must know of: `undo` gets it if the answer was ETIMEDOUT.
    pub(super) fn run_or_undo<T: Send + 'static, U: Future<Output = ()> + Send + 'static>(
        &self,
        operation: &'static str,
        request: RequestId,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
        undo: impl FnOnce(T) -> U + Send + 'static,
    ) {
        // It has kilobytes, which each future around it would copy.
        let work = Box::pin(work);
        self.begin(
            operation,
            answer_within(self.bound.clone(), operation, work, answer(operation, request, reply), undo),
        );
    }

    /// The same for work that bounds itself, and replies.
    pub(super) fn begin(&self, operation: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        // Timers and tasks that it starts are the runtime's.
        let _runtime = self.runtime.enter();
        if begin_here(operation, work) {
            self.cpu_affinity.waits();
        }
    }

    /// The same for work that computes before it waits: all of it is done on the runtime.
    pub(super) fn run_apart<T: Send + 'static>(
        &self,
        operation: &'static str,
        request: RequestId,
        work: impl Future<Output = Result<T, ClientError>> + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        self.cpu_affinity.waits();
        let work = Box::pin(work);
        self.runtime.spawn(answer_within(self.bound.clone(), operation, work, answer(operation, request, reply), keep));
    }
}

/// Gives a reply the result of a request that begins now. The kernel is always there to take it.
fn answer<T>(
    operation: &'static str,
    request: RequestId,
    reply: impl FnOnce(Result<T, Errno>),
) -> impl FnOnce(Result<T, ClientError>) -> Result<(), Result<T, ClientError>> {
    let begun = Instant::now();
    move |result| {
        reply(finish(operation, request, begun, result));
        Ok(())
    }
}

/// Counts and logs a result, and turns it into what the kernel gets.
pub(super) fn finish<T>(
    operation: &'static str,
    request: RequestId,
    begun: Instant,
    result: Result<T, ClientError>,
) -> Result<T, Errno> {
    meters::count(operation, result.is_ok(), begun.elapsed());
    result.map_err(|error| {
        match &error {
            // Answers of the file system are ordinary; anything else an operator wants to know.
            ClientError::Fs(error) => tracing::debug!(operation, %request, %error, "answered with an error"),
            error => tracing::warn!(operation, %request, %error, "request failed"),
        }
        fuse_errno(errno(&error))
    })
}
