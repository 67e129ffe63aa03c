//! The one way in which a request of the kernel waits. On arrival, a request gets its place in the order of its inode or
//! its lock owner. Its work then reaches the `Filesystem` only through an [`Admission`], under the request's deadline.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::serving::{Serving, Subject};
use crate::calls::context::{Context, Deadline, check_deadline, timed_out};
use crate::calls::detached_call::{keep, run_detached};
use crate::calls::order::Late;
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

/// Tells whether a request should keep waiting. It is called after each timeout.
pub type TimeoutExtension = Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// How a request waits. It ends early if it times out, or if its caller is killed.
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
    /// Without this, the first timeout ends the request.
    pub timeout_extension: Option<TimeoutExtension>,
    /// The late requests that must have an outcome before this one begins.
    earlier: Late,
}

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
        // The source of a link or a copy is the request's inode.
        Need::Change(changed) | Need::Data(changed, _) | Need::Emptying(changed, _) => ([of(inode), of(changed)], true),
        Need::Trees(ref entries) => ([entries.first(), entries.last()].map(|entry| of(entry?.0)), true),
    }
}

impl Request {
    /// Records the arrival of a request about an inode. This does not wait.
    pub fn arrive(serving: &Serving, inode: InodeId, access: Access, wait: Wait) -> Self {
        let earlier = match subjects(inode, &access.need).0 {
            [None, None] => Late::default(),
            subjects => serving.order.late(subjects.into_iter().flatten()),
        };
        Self { inode, access, wait, timeout_extension: None, earlier }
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
        let ended = early_end(&serving, is_followed || wait == Wait::Release, killed, self.timeout_extension.clone());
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
    changes: bool,
    killed: impl Future<Output = ()>,
    timeout_extension: Option<TimeoutExtension>,
) -> Duration {
    let (begun, bound) = (Instant::now(), serving.core().bound());
    let is_killed = async {
        tokio::time::sleep(KILLABLE_AFTER).await;
        killed.await;
        while changes && !serving.core().may_have_lost_its_session() {
            tokio::time::sleep(KILLABLE_AFTER).await;
        }
    };
    Box::pin(async {
        let mut is_killed = pin!(is_killed);
        while bound.wait(&mut is_killed).await.is_none()
            && let Some(extends_timeout) = &timeout_extension
            && extends_timeout().await
        {}
    })
    .await;
    begun.elapsed()
}

impl Admission {
    /// Waits for a usable session and for the late requests that precede this one, and then passes the
    /// [gate](crate::filesystem::gate).
    pub async fn core(&self) -> Result<Arc<Filesystem>, ClientError> {
        let Self(serving, Request { access, wait, earlier, .. }) = self;
        if *wait == Wait::Release {
            return Ok(serving.eventually_ready().await);
        }
        let admitted = async {
            if !earlier.is_empty() {
                Box::pin(earlier.ended_within(serving.core().settings().call_timeout)).await?;
            }
            let core = serving.ready().await?;
            core.gate.admit(access).await?;
            check_deadline("call").map(|()| core)
        };
        if *wait != Wait::ForLock {
            return admitted.await;
        }
        let limit = serving.core().settings().call_timeout;
        Box::pin(cairn_runtime::pauses::timeout(limit, admitted)).await.unwrap_or_else(|| Err(timed_out("lock", limit)))
    }

    /// Returns whether the request's [`TimeoutExtension`] calls for another attempt at work that has timed out.
    pub async fn may_repeat(&self) -> bool {
        let Some(extends_timeout) = &self.1.timeout_extension else { return false };
        tokio::time::sleep(REPEAT_AFTER).await;
        check_deadline("call").is_ok() && extends_timeout().await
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
        }
    }

    /// Implements fsync(2) or fdatasync(2). If the session ends during the call, only the next `Filesystem` knows whether
    /// the changes are kept, so the call is repeated there.
    pub async fn sync(&self, request: RequestId, handle: u64, wanted: SyncScope) -> Result<(), ClientError> {
        loop {
            let core = self.core().await?;
            if let Some(result) = core.unstored.sync_file(request, &*core.handles.handle(handle)?, wanted).await {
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
            if let Some(result) = self.core().await?.unstored.sync_all(caller, (self.1.inode, handle)).await {
                return result;
            }
        }
    }
}
