//! The one way in which a request of the kernel waits. On arrival, a request gets its place in the order of its inode or
//! its lock owner. Its work then reaches the `Filesystem` only through an [`Admission`], under the request's deadline.
//!
//! Each attempt of the work has a timeout and ends with its session. The `Admission` then repeats the work: always in the
//! next session, and after a timeout if the mount is hard.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use futures::future::{BoxFuture, OptionFuture};
use tokio::time::Instant;

use super::serving::{Serving, Subject};
use crate::calls::context::{Context, Deadline, check_deadline, timed_out};
use crate::calls::detached_call::{keep, run_detached};
use crate::calls::order::Late;
use crate::calls::outcomes::Outcomes;
use crate::cluster::ClientError;
use crate::filesystem::gate::{Access, Need};
use crate::filesystem::kernel_writes::KernelWrite;
use crate::filesystem::shutdown::STORE_TIMEOUT;
use crate::filesystem::writeback::SyncScope;
use crate::filesystem::{Caller, Filesystem};

/// A fatal signal ends a request only after this time, within which a healthy cluster usually responds.
pub const KILLABLE_AFTER: Duration = Duration::from_secs(1);
/// The pause before a request repeats work that has timed out.
const REPEAT_AFTER: Duration = Duration::from_millis(100);
/// A request that has made no progress for this long is logged as waiting. A failover takes less time.
const LOG_AFTER: Duration = Duration::from_secs(10);

/// How a request waits. It ends early if its caller is killed, at a shutdown, or if it times out on a soft mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// After an early end, the work finishes a change that it has begun, and begins no other.
    UntilDeadline,
    /// An early end cancels the work, which must leave nothing behind.
    Cancelable,
    /// The work has no deadline, and outlasts outages and refusals, because no application can repeat it. Only the
    /// response has one. This is for the release of locks and for the pages of mappings.
    Release,
    /// The request has no deadline while the cluster responds, and the work itself ends at a signal.
    ForLock,
}

/// A request that has arrived.
pub struct Request {
    inode: InodeId,
    access: Access,
    /// How the request waits.
    pub wait: Wait,
    /// A limit that applies even on a hard mount.
    pub longest_wait: Option<Duration>,
    /// The late requests that must have an outcome before this one begins.
    earlier: Late,
}

/// The result of an attempt at a sync, or `None` if the session has ended.
type SyncOutcome = Option<Result<(), ClientError>>;

/// Gives the work of a request its `Filesystem`.
pub struct Admission(Arc<Serving>, Request);

/// Returns the subjects whose late requests precede a request, and whether later requests must follow this one too.
/// Lookups and listings follow only the changes that have been sent, which the router knows.
fn subjects(inode: InodeId, need: &Need) -> ([Option<Subject>; 2], bool) {
    let of = |inode| Some(Subject::Inode(inode));
    match *need {
        Need::Nothing => ([None; 2], false),
        Need::Handle(_) => ([of(inode), None], false),
        Need::Write => ([of(inode), None], true),
        // A lock that is granted too late is released again before its owner's next request.
        Need::Lock { owner, .. } => ([Some(Subject::LockOwner(inode, owner)), None], false),
        Need::Unlock { owner } => ([Some(Subject::LockOwner(inode, owner)), None], true),
        // The source of a link or a copy is the request's inode, and so is the old directory of a rename.
        Need::Change(changed) | Need::Names(changed) | Need::Data(changed, _) | Need::Emptying(changed, _) => {
            ([of(inode), of(changed)], true)
        }
    }
}

impl Request {
    /// Records the arrival of a request about an inode. This does not wait.
    pub fn arrive(serving: &Serving, inode: InodeId, access: Access, wait: Wait) -> Self {
        let earlier = match subjects(inode, &access.need).0 {
            [None, None] => Late::default(),
            subjects => serving.order.late(subjects.into_iter().flatten()),
        };
        Self { inode, access, wait, longest_wait: None, earlier }
    }

    /// Returns whether no late request precedes this one. Only then may it be served from memory.
    pub fn is_first(&self) -> bool {
        self.earlier.is_empty()
    }

    /// Runs `work` on behalf of `user`, and calls `respond` once: with the result, or with `TimedOut` at an early end. A
    /// result that is too late for the response is passed to `undo`. `killed` completes if the caller has a fatal signal.
    pub async fn run<T>(
        self,
        serving: Arc<Serving>,
        (what, user): (&'static str, Option<u32>),
        work: impl FnOnce(Admission) -> BoxFuture<'static, Result<T, ClientError>>,
        killed: impl Future<Output = ()>,
        respond: impl FnOnce(Result<T, ClientError>),
        undo: impl FnOnce(T),
    ) {
        let ((subjects, is_followed), wait) = (subjects(self.inode, &self.access.need), self.wait);
        let ended = early_end(&serving, what, is_followed || wait == Wait::Release, killed, self.longest_wait);
        let deadline = Deadline::default();
        let context = Context { user, deadline: Some(deadline.clone()) };
        let mut work = pin!(context.scope(work(Admission(serving.clone(), self))));
        let waited = tokio::select! {
            biased;
            result = &mut work => return respond(result),
            waited = ended, if wait != Wait::ForLock => waited,
        };
        // Until the response, the kernel keeps the order. The table therefore needs only the requests that are late.
        let subjects = subjects.into_iter().flatten().filter(|_| is_followed).collect();
        let _place = serving.order.enter(subjects, deadline.clone());
        deadline.pass(waited);
        respond(Err(timed_out(what, waited)));
        if wait != Wait::Cancelable
            && let Ok(late) = work.await
        {
            undo(late);
        }
    }
}

/// Completes when a request has timed out or its caller is killed, and returns how long it has waited. As long as the
/// cluster responds, a process ends only after the requests with which it `changes` files or releases locks.
async fn early_end(
    serving: &Serving,
    what: &'static str,
    changes: bool,
    killed: impl Future<Output = ()>,
    longest_wait: Option<Duration>,
) -> Duration {
    let (begun, core) = (Instant::now(), serving.core());
    let (bound, timeout) = (core.bound().lifted_if(core.settings().is_hard), core.settings().call_timeout);
    drop(core);
    let is_killed = async {
        tokio::time::sleep(KILLABLE_AFTER).await;
        killed.await;
        while changes && begun.elapsed() < timeout && !serving.core().may_have_lost_its_session() {
            tokio::time::sleep(KILLABLE_AFTER).await;
        }
    };
    let log = async {
        bound.of(LOG_AFTER).wait(pending::<()>()).await;
        serving.log_wait(what).await;
    };
    Box::pin(async {
        tokio::select! {
            biased;
            _ = bound.wait(is_killed) => {}
            Some(()) = OptionFuture::from(longest_wait.map(tokio::time::sleep)) => {}
            () = serving.until_stopped() => {}
            () = log => {}
        }
    })
    .await;
    begun.elapsed()
}

impl Admission {
    /// Waits for a usable session and for the late requests that precede this one, and then passes the
    /// [gate](crate::filesystem::gate).
    pub async fn core(&self) -> Result<Arc<Filesystem>, ClientError> {
        if self.1.wait == Wait::Release {
            return Ok(self.0.eventually_ready().await);
        }
        loop {
            let before = self.current();
            let error = match self.admit(&before).await {
                Ok(core) => return Ok(core),
                Err(error) => error,
            };
            if !self.may_repeat(&before, &error).await {
                return Err(error);
            }
        }
    }

    async fn admit(&self, current: &Filesystem) -> Result<Arc<Filesystem>, ClientError> {
        let Self(serving, Request { access, wait, earlier, .. }) = self;
        let limit = current.settings().call_timeout;
        let admitted = async {
            if !earlier.is_empty() {
                Box::pin(earlier.ended_within(limit)).await?;
            }
            let core = serving.ready().await?;
            core.gate.admit(access).await?;
            check_deadline("call").map(|()| core)
        };
        if *wait != Wait::ForLock {
            return admitted.await;
        }
        Box::pin(cairn_runtime::pauses::timeout(limit, admitted)).await.unwrap_or_else(|| Err(timed_out("lock", limit)))
    }

    /// Runs `work` on a usable `Filesystem`, and again for as long as [that is due](Self::may_repeat). A change that an
    /// earlier attempt has made is not made again. If its outcome is unknown, because the session could not be resumed,
    /// the request fails.
    pub async fn repeat<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        mut work: impl FnMut(Arc<Filesystem>) -> F,
    ) -> Result<T, ClientError> {
        let (outcomes, mut core) = (Outcomes::default(), self.core().await?);
        loop {
            let attempt = outcomes.scope(work(core.clone()));
            let error = match attempt.await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            if !self.may_repeat(&core, &error).await {
                return Err(error);
            }
            core = self.core().await?;
            if !outcomes.prepare_repetition() {
                return Err(error);
            }
        }
    }

    /// Returns whether an attempt that has failed on `core` with this error is to be repeated. Only [`Self::repeat`]
    /// makes that safe for a change.
    pub async fn may_repeat(&self, core: &Filesystem, error: &ClientError) -> bool {
        let is_awaited = check_deadline("call").is_ok();
        match error {
            ClientError::SessionEnded { .. } => {
                core.has_lost_its_session() && (is_awaited || self.1.wait == Wait::Release)
            }
            ClientError::TimedOut { .. } if is_awaited && core.settings().is_hard => {
                tokio::time::sleep(REPEAT_AFTER).await;
                true
            }
            _ => false,
        }
    }

    /// Returns the current `Filesystem` without waiting, for work that does not need the cluster.
    pub fn current(&self) -> Arc<Filesystem> {
        self.0.core()
    }

    /// Stores the writeback of a mapping, which must be a [`Wait::Release`].
    pub async fn write_back(&self, caller: Caller, write: KernelWrite, pages: Bytes) -> Result<u32, ClientError> {
        debug_assert_eq!(self.1.wait, Wait::Release);
        let mut returned = self.current().kernel_writes.receive(write, pages);
        loop {
            if let Some(result) = self.core().await?.kernel_writes.store(caller, &mut returned).await {
                return result;
            }
            tokio::time::sleep(REPEAT_AFTER).await;
        }
    }

    /// Returns the outcome of an attempt at a sync, or `None` if the attempt must be repeated. Only a timeout is repeated,
    /// because any other error may be the one report of a loss.
    async fn unless_repeated(&self, core: &Filesystem, outcome: SyncOutcome) -> SyncOutcome {
        if let Some(Err(error @ ClientError::TimedOut { .. })) = &outcome
            && self.may_repeat(core, error).await
        {
            return None;
        }
        outcome
    }

    /// Implements fsync(2) or fdatasync(2). If the session ends during the call, only the next `Filesystem` knows whether
    /// the changes are kept, so the call is repeated there.
    pub async fn sync(&self, request: RequestId, handle: u64, wanted: SyncScope) -> Result<(), ClientError> {
        loop {
            let core = self.core().await?;
            let outcome = core.unstored.sync_file(request, &*core.handles.handle(handle)?, wanted).await;
            if let Some(result) = self.unless_repeated(&core, outcome).await {
                return result;
            }
        }
    }

    /// Implements sync(2) and syncfs(2). The whole machine's `sync` and its shutdown wait for this request. It therefore
    /// needs no cluster if nothing is unstored, and always fails after [`STORE_TIMEOUT`] without progress.
    pub async fn sync_mount(self, caller: Caller) -> Result<(), ClientError> {
        let core = self.current();
        if !core.unstored.has_any() {
            return core.unstored.check_losses(caller);
        }
        run_detached(core.bound().of(STORE_TIMEOUT), "syncfs", self.store_mount(caller), keep).await
    }

    async fn store_mount(self, caller: Caller) -> Result<(), ClientError> {
        loop {
            if let Some(result) = self.core().await?.unstored.sync_mount(caller).await {
                return result;
            }
        }
    }

    /// Works like [`Self::sync`] for a handle of the request's directory.
    pub async fn sync_directory(&self, caller: Caller, handle: u64) -> Result<(), ClientError> {
        loop {
            let core = self.core().await?;
            let outcome = core.unstored.sync_all(caller, (self.1.inode, handle)).await;
            if let Some(result) = self.unless_repeated(&core, outcome).await {
                return result;
            }
        }
    }
}
