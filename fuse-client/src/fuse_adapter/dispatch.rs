//! The one entry for the kernel's requests. [`FuseAdapter::arrive`] gives a request its context, and a handler can wait
//! only by passing that context to [`FuseAdapter::run`]. If a request can be served from memory, the thread that read
//! the request also handles it. A handoff to the async runtime and back takes longer than most requests.

use std::sync::Arc;
use std::time::Instant;

use cairn_client::calls::context::in_thread;
use cairn_client::calls::detached_call::spawn_eagerly;
use cairn_client::calls::errno::errno;
use cairn_client::cluster::{ClientError, Measured};
use cairn_client::filesystem::gate::{Access, Need};
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::lifecycle::request::{Admission, Request, Wait};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use fuser::Errno;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::FuseAdapter;
use super::callers::caller_ids::{caller, process_of};
use super::callers::caller_task::CallerTask;
use super::handover::in_flight::InFlight;
use super::traffic::meters;

/// The `Filesystem` that the work of a request gets.
pub(crate) type Core = Arc<Filesystem>;

/// A request of the kernel with its context.
pub(crate) struct Call {
    /// The name of the request in metrics and in the log.
    pub(crate) operation: &'static str,
    /// The kernel's number for the request, by which its interrupt arrives.
    pub(crate) unique: u64,
    pub(crate) caller: Caller,
    /// The caller's thread, or 0 if it is not visible.
    pub(crate) thread: u32,
    pub(crate) begun: Instant,
    pub(crate) request: Request,
    /// The wait for a rate limit, which precedes the deadline. Its result says whether the request may start.
    pub(crate) delay: Option<BoxFuture<'static, bool>>,
    pub(crate) measured: Measured,
    /// Whether the metrics count the response.
    pub(crate) is_counted: bool,
    is_on_runtime: bool,
}

impl Call {
    pub(crate) fn task(&self) -> CallerTask {
        CallerTask::of(self.thread)
    }

    /// Records that the request is served from memory.
    pub(crate) fn served(&self, has_succeeded: bool) {
        meters::count(self.operation, has_succeeded, self.begun.elapsed());
    }

    /// Makes all of the work run on the runtime, because it computes for a long time before it first waits.
    pub(crate) fn on_runtime(self) -> Self {
        Self { is_on_runtime: true, ..self }
    }
}

impl FuseAdapter {
    /// Gives a request about an inode its context. This precedes every handler, and does not wait.
    pub(crate) fn arrive(
        &self,
        operation: &'static str,
        kernel: &fuser::Request,
        inode: InodeId,
        (need, wait): (Need, Wait),
    ) -> Call {
        let mut call = Call {
            operation,
            unique: kernel.request_id().0,
            caller: caller(kernel),
            thread: kernel.pid(),
            begun: Instant::now(),
            request: Request::arrive(&self.serving, inode, Access { user: kernel.uid(), need }, wait),
            delay: None,
            measured: self.measure(operation, kernel, inode),
            is_counted: true,
            is_on_runtime: false,
        };
        // These are the requests that are often served from memory.
        if matches!(
            operation,
            "lookup"
                | "getattr"
                | "statx"
                | "open"
                | "read"
                | "flush"
                | "opendir"
                | "readdir"
                | "readdirplus"
                | "statfs"
                | "getxattr"
        ) {
            self.cpu_affinity.count_request(call.thread);
        }
        self.kernel.found.request(call.thread, operation, inode, call.begun);
        self.limit_operation(&mut call, inode);
        call
    }

    /// Returns the caller of a request that is audited or depends on privileges. The IDs are those on this machine, so
    /// the root user of a container is not mistaken for the real one.
    pub(crate) fn identify(&self, call: &mut Call) -> Caller {
        if self.maps_ids {
            call.caller = process_of(call.task());
        }
        call.caller
    }

    /// Makes the owner of a new inode the caller of its request. A mapped owner says nothing about privileges.
    pub(crate) fn creating(&self, call: Call, fuser::Owner { uid, gid, .. }: fuser::Owner, umask: fuser::Mode) -> Call {
        let umask = super::convert::mode_bits(umask);
        Call { caller: Caller { uid, gid, umask, keeps_suid_sgid: uid == 0 && !self.maps_ids, ..call.caller }, ..call }
    }

    /// Runs `work` once on a usable `Filesystem`.
    pub(crate) fn perform<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        call: Call,
        work: impl FnOnce(Core) -> F + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        self.run(call, |admission| async move { work(admission.core().await?).await }, reply, drop);
    }

    /// Runs work that changes nothing. If the session ends meanwhile, the work is repeated on the next `Filesystem`.
    pub(crate) fn query<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        call: Call,
        work: impl Fn(Core) -> F + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        let queries = self.kernel.moved.calls.clone();
        self.run(call, |admission| async move { query(&admission, &queries, work).await }, reply, drop);
    }

    /// Runs `work` as the request's [`Wait`] says. `reply` receives the result, or ETIMEDOUT at an early end, and `undo`
    /// then receives a late result. The work starts on this thread, and continues on the runtime if it has to wait.
    pub(crate) fn run<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
        &self,
        call: Call,
        work: impl FnOnce(Admission) -> F + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
        undo: impl FnOnce(T) + Send + 'static,
    ) {
        let Call { operation, unique, caller, thread, begun, request, delay, measured, is_counted, is_on_runtime } =
            call;
        let (serving, killed) = (self.serving.clone(), self.interrupts.clone().killed(unique, CallerTask::of(thread)));
        let current = serving.clone();
        let respond = move |result: Result<T, ClientError>| {
            if matches!(result, Err(ClientError::Fs(FsError::Stale))) {
                current.core().cache.repeated_calls().expect(thread);
            }
            if is_counted {
                meters::count(operation, result.is_ok(), begun.elapsed());
            }
            reply(result.map_err(|error| failure(operation, caller.request, &error)));
            drop(measured);
        };
        let task = self.in_flight.during(async move {
            if let Some(delay) = delay
                && !delay.await
            {
                return respond(Err(FsError::Io.into()));
            }
            // The future is several kilobytes in size. Without the box, each wrapping future would copy those bytes,
            // and would be compiled again for each kind of work.
            let work = |admission| work(admission).boxed();
            in_thread(thread, request.run(serving, (operation, caller.user()), work, killed, respond, undo)).await;
        });
        // Timers and tasks that the work starts must belong to the runtime.
        let _runtime = self.runtime.enter();
        if is_on_runtime {
            self.cpu_affinity.waits();
            cairn_runtime::task::spawn(task);
        } else if spawn_eagerly(operation, task) {
            self.cpu_affinity.waits();
        }
    }
}

/// The work of [`FuseAdapter::query`]. `queries` counts it while it needs the cluster. A request whose timeout is
/// extended also repeats it after a timeout.
pub(crate) async fn query<T, F: Future<Output = Result<T, ClientError>>>(
    admission: &Admission,
    queries: &InFlight,
    work: impl Fn(Core) -> F,
) -> Result<T, ClientError> {
    loop {
        let result = match admission.core().await {
            Ok(core) => match queries.during(work(core.clone())).await {
                Err(ClientError::SessionEnded { .. }) if core.has_lost_its_session() => continue,
                result => result,
            },
            Err(error) => Err(error),
        };
        match result {
            Err(error @ ClientError::TimedOut { .. }) => {
                if !admission.may_repeat().await {
                    return Err(error);
                }
            }
            result => return result,
        }
    }
}

/// Logs an error, and converts it to an errno for the kernel.
pub(crate) fn failure(operation: &str, request: RequestId, error: &ClientError) -> Errno {
    match error {
        // File system errors are normal results and are logged only for debugging. An operator should see any other
        // error.
        ClientError::Fs(_) | ClientError::ReadOnly => {
            tracing::debug!(operation, %request, %error, "responded with an error");
        }
        error => tracing::warn!(operation, %request, %error, "request failed"),
    }
    Errno::from_i32(errno(error))
}
