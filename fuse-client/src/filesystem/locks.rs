//! Locks of files: flock(2) and fcntl(2). The cluster decides, or this mount while it holds the file exclusively
//! (`kept_locks`). Who waits has a place in the leader's queue and tries again when it is its turn.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use cairn_common::client::ClientError;
use cairn_common::ids::{InodeId, RequestId};
use cairn_common::lock_spans::{self, LockSpan};
use cairn_common::protocol::FsError;
use cairn_common::protocol::locks::{HeldLock, LockKind, LockOwner, LockRange, LockRequest, LockWait};
use cairn_common::protocol::metadata::{Mutation, MutationResult, Query, QueryResult};
use futures::future::join_all;
use tokio::sync::OwnedMutexGuard;

use super::Filesystem;
use super::kept_locks::Attempt;
use crate::backend::unexpected;
use crate::lock_book::Using;
use crate::outlive::outlive;

/// One poll of the leader's queue. Below the time of an attempt, so that a dead leader is noticed.
const POLL: Duration = Duration::from_millis(1000);

/// What has become of a lock that was waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locked {
    /// The caller has it.
    Granted,
    /// The caller was interrupted, and has not got it.
    Interrupted,
}

/// A lock that the cluster has just given. While this lasts its owner changes no lock of the file.
struct GivenLock {
    owned: Using,
    /// What the owner held of the range before.
    replaced: Vec<LockSpan>,
    _changing: OwnedMutexGuard<()>,
}

impl Filesystem {
    /// Locks a range through an open file. `Locked` if another's lock is in the way.
    pub async fn lock(self: &Arc<Self>, request: RequestId, handle: u64, lock: LockRequest) -> Result<(), ClientError> {
        if self.try_lock(request, handle, lock, Attempt::Once).await? { Ok(()) } else { Err(FsError::Locked.into()) }
    }

    /// The same, and waits for as long as it takes, but not when `interrupted` is ready. Fails if no leader
    /// answers for as long as a call takes.
    pub async fn lock_waiting(
        self: &Arc<Self>,
        request: RequestId,
        handle: u64,
        lock: LockRequest,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        let ticket = self.locks.ticket();
        if self.try_lock(request, handle, lock, Attempt::BeforeWait(ticket)).await? {
            return Ok(Locked::Granted);
        }
        let result = self.wait_in_queue(request, handle, lock, ticket, interrupted).await;
        if !matches!(result, Ok(Locked::Granted)) {
            let backend = self.backend.clone();
            self.runtime.spawn(async move {
                if let Err(error) = backend.leave_lock_queue(request, ticket).await {
                    tracing::debug!(%request, %error, "a wait for a lock was not given up; it ends by itself");
                }
            });
        }
        result
    }

    async fn wait_in_queue(
        self: &Arc<Self>,
        request: RequestId,
        handle: u64,
        lock: LockRequest,
        ticket: u64,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        tokio::pin!(interrupted);
        loop {
            let turn = tokio::select! {
                turn = self.backend.await_lock(request, ticket, lock, POLL) => turn?,
                () = &mut interrupted => return Ok(Locked::Interrupted),
            };
            match turn {
                LockWait::Busy => {}
                // From here to the answer nobody is interrupted: it is short, and definite.
                LockWait::Free => {
                    if self.try_lock(request, handle, lock, Attempt::InTurn(ticket)).await? {
                        return Ok(Locked::Granted);
                    }
                }
                LockWait::Deadlock => return Err(FsError::Deadlock.into()),
                LockWait::TooMany => return Err(FsError::NoLocks.into()),
            }
        }
    }

    /// Tries once. Answers within the time of a call; a lock that comes later is given back.
    async fn try_lock(
        self: &Arc<Self>,
        request: RequestId,
        handle: u64,
        lock: LockRequest,
        attempt: Attempt,
    ) -> Result<bool, ClientError> {
        check(lock.range)?;
        let (filesystem, returning) = (self.clone(), self.clone());
        let call = async move { filesystem.request_lock(request, handle, lock, attempt).await };
        let give_back = move |late: Option<GivenLock>| async move {
            if let Some(given) = late {
                returning.give_back(request, given, handle, &lock).await;
            }
        };
        let given = outlive(self.bound(), "lock", call, give_back).await?;
        Ok(given.is_some())
    }

    /// None: another's lock is in the way.
    async fn request_lock(
        self: &Arc<Self>,
        request: RequestId,
        handle: u64,
        lock: LockRequest,
        attempt: Attempt,
    ) -> Result<Option<GivenLock>, ClientError> {
        // A request that waits is woken by the release instead.
        if attempt == Attempt::Once {
            self.finish_releases(request, lock.inode, Some(&lock)).await;
        }
        let owned = self.locks.enter(lock.inode, lock.owner);
        let changing = owned.changing().await;
        let replaced = owned.held_within(lock.range);
        let is_given = self.lock_owned(request, &owned, handle, lock, attempt).await?;
        Ok(is_given.then_some(GivenLock { owned, replaced, _changing: changing }))
    }

    /// Returns false if another owner's lock conflicts. The caller holds the owner's `changing` guard.
    async fn lock_owned(
        self: &Arc<Self>,
        request: RequestId,
        owned: &Using,
        handle: u64,
        lock: LockRequest,
        attempt: Attempt,
    ) -> Result<bool, ClientError> {
        let _room = owned.reserve(lock.range, Some((lock.write, lock.pid)))?;
        if let Some(is_given) = self.lock_here(request, owned, handle, &lock, attempt).await? {
            return Ok(is_given);
        }
        match self.submit(request, Mutation::SetLock { lock, ticket: attempt.ticket(), behind: false }).await? {
            MutationResult::Done => {
                owned.given(&lock, handle);
                Ok(true)
            }
            MutationResult::LockRefused => {
                if lock.owner.kind == LockKind::Flock {
                    owned.gone(LockRange::WHOLE);
                }
                Ok(false)
            }
            _ => Err(unexpected("a lock")),
        }
    }

    /// Undoes a lock whose call has timed out. The application still relies on what it held of the range before.
    async fn give_back(self: &Arc<Self>, request: RequestId, given: GivenLock, handle: u64, lock: &LockRequest) {
        tracing::warn!(%request, inode = %lock.inode, "a lock came too late and is given back");
        let mut added = vec![LockSpan { range: lock.range, write: lock.write, pid: lock.pid }];
        for &LockSpan { range, write, pid } in &given.replaced {
            added = lock_spans::replace(&added, range, None);
            if write != lock.write {
                let before = LockRequest { range, write, pid, ..*lock };
                let restored = self.lock_owned(request, &given.owned, handle, before, Attempt::Once).await;
                if restored != Ok(true) {
                    tracing::error!(%request, ?restored, "a lock could not be converted back");
                }
            }
        }
        for span in added {
            if let Err(error) = self.unlock_owned(request, &given.owned, lock.inode, lock.owner, span.range).await {
                tracing::error!(%request, %error, "a lock could not be given back");
            }
        }
    }

    /// Unlocks a range. Costs nothing if the owner holds none of it.
    pub async fn unlock(
        self: &Arc<Self>,
        request: RequestId,
        inode: InodeId,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<(), ClientError> {
        check(range)?;
        let Some(owned) = self.locks.find(inode, owner) else { return Ok(()) };
        let _changing = owned.changing().await;
        if !owned.holds_any(range) {
            return Ok(());
        }
        self.unlock_owned(request, &owned, inode, owner, range).await
    }

    async fn unlock_owned(
        self: &Arc<Self>,
        request: RequestId,
        owned: &Using,
        inode: InodeId,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<(), ClientError> {
        let _room = owned.reserve(range, None)?;
        if self.unlock_here(request, owned, inode, range).await? {
            return Ok(());
        }
        let result = self.submit(request, Mutation::Unlock { inode, owners: vec![owner], range }).await;
        // After an error the session is over, and its locks are.
        owned.gone(range);
        result.map(|_| ())
    }

    /// The lock that is in the way of one, and whether a program of this mount holds it.
    pub async fn lock_in_the_way(
        self: &Arc<Self>,
        request: RequestId,
        lock: LockRequest,
    ) -> Result<Option<(HeldLock, bool)>, ClientError> {
        self.finish_releases(request, lock.inode, Some(&lock)).await;
        self.tell_locks(request, lock.inode).await?;
        let session = self.backend.session();
        match self.query(request, Query::LockInTheWay { session, lock }).await? {
            QueryResult::Lock(held) => Ok(held.map(|held| (held, held.session == session))),
            _ => Err(unexpected("a query for a lock")),
        }
    }

    /// Whether a program of this mount has a lock on the file, or is asking for one.
    pub fn concerns_locks(&self, inode: InodeId) -> bool {
        self.locks.concerns(inode)
    }

    /// Whether a process has, or is asking for, locks that go when it closes the file.
    pub fn closes_locks(&self, inode: InodeId, process: u64) -> bool {
        self.locks.has(inode, LockOwner { kind: LockKind::Posix, id: process })
    }

    /// A process has closed a descriptor of the file: its POSIX locks go, through whichever descriptor they
    /// were taken.
    pub async fn close_locks(self: &Arc<Self>, request: RequestId, inode: InodeId, process: u64) {
        let owner = LockOwner { kind: LockKind::Posix, id: process };
        if let Err(error) = self.unlock(request, inode, owner, LockRange::WHOLE).await {
            tracing::warn!(%request, %inode, %error, "locks did not go with a close");
        }
    }

    /// An open file is gone, and the locks that belong to it go.
    pub(super) fn release_locks(self: &Arc<Self>, inode: InodeId, handle: u64) {
        for owner in self.locks.handle_is_gone(inode, handle) {
            let filesystem = self.clone();
            self.runtime.spawn(async move { filesystem.unlock_closed(RequestId::random(), inode, owner).await });
        }
    }

    async fn unlock_closed(self: &Arc<Self>, request: RequestId, inode: InodeId, owner: LockOwner) {
        if let Err(error) = self.unlock(request, inode, owner, LockRange::WHOLE).await {
            tracing::warn!(%request, %inode, %error, "locks did not go with their open file");
        }
    }

    /// Waits until the locks of open files that were closed before this call are gone: all on the file, or at least those
    /// that conflict with `wanted`.
    async fn finish_releases(self: &Arc<Self>, request: RequestId, inode: InodeId, wanted: Option<&LockRequest>) {
        let handles = self.locks.locking_handles(inode, wanted);
        if handles.is_empty() {
            return;
        }
        self.kernel().await_releases(&handles).await;
        // An owner's changes are made in order, so this waits for the unlock that is in flight, or makes it unnecessary.
        join_all(self.locks.closed_owners(inode).into_iter().map(|owner| self.unlock_closed(request, inode, owner)))
            .await;
    }

    /// Another client is about to be refused a lock because of one of ours (`RELEASE_CHECK`).
    pub(super) async fn handle_release_check(self: Arc<Self>, inode: InodeId, ticket: u64) {
        let request = RequestId::random();
        self.finish_releases(request, inode, None).await;
        if let Err(error) = self.backend.recall_done(ticket, false).await {
            tracing::debug!(%request, %inode, %error, "the response to a release check was not delivered");
        }
    }
}

/// Linux sends no other ranges, and what is remembered of locks counts on it.
fn check(range: LockRange) -> Result<(), ClientError> {
    if range.is_valid() { Ok(()) } else { Err(FsError::Invalid.into()) }
}
