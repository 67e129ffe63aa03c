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
use cairn_client::open_files::FileHandle;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use fuser::Errno;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};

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
    /// Stands for the caller's fatal signal if the kernel sends no interrupt for the request.
    pub(crate) killed: Option<BoxFuture<'static, ()>>,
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
            killed: None,
            measured: self.measure(operation, kernel, inode),
            is_counted: true,
            is_on_runtime: false,
        };
        call.request.longest_wait = self.longest_wait;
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

    /// Runs `work` on a usable `Filesystem`, and [repeats](Admission::repeat) a copy of it after an outage.
    pub(crate) fn perform<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        call: Call,
        work: impl FnOnce(Core) -> F + Clone + Send + 'static,
        reply: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        let attempt = move |core: Core| work.clone()(core);
        self.run(call, |admission| async move { admission.repeat(attempt).await }, reply, drop);
    }

    /// Works like [`Self::perform`] for work that changes nothing.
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
        let Call { operation, unique, caller, thread, begun, is_counted, is_on_runtime, .. } = call;
        let (request, delay, measured, serving) = (call.request, call.delay, call.measured, self.serving.clone());
        let killed = match call.killed {
            Some(killed) => Either::Left(killed),
            None => Either::Right(self.interrupts.clone().killed(unique, CallerTask::of(thread))),
        };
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

/// The work of [`FuseAdapter::query`]. `queries` counts it while it needs the cluster.
pub(crate) async fn query<T, F: Future<Output = Result<T, ClientError>>>(
    admission: &Admission,
    queries: &InFlight,
    work: impl Fn(Core) -> F,
) -> Result<T, ClientError> {
    let queries = queries.clone();
    admission.repeat(move |core: Core| queries.during(work(core))).await
}

/// Fails if the session has ended. Its successor may then have missed what the work has just done.
pub(crate) fn check_session(core: &Filesystem) -> Result<(), ClientError> {
    let session = core.backend().session();
    if core.has_lost_its_session() { Err(ClientError::SessionEnded { session }) } else { Ok(()) }
}

/// Returns a handle that has just been opened, unless the session has ended meanwhile. The request is then repeated.
pub(crate) fn opened(core: &Filesystem, number: u64) -> Result<Arc<FileHandle>, ClientError> {
    check_session(core).inspect_err(|_| core.handles.release(number))?;
    core.handles.handle(number)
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
