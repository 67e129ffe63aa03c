//! Implements flock(2) and fcntl(2) locks. While this client holds a file's exclusive lease, the client grants locks on
//! that file itself (`kept_locks`), so a writer's lock request first requests that lease. Otherwise the cluster grants
//! the locks. A waiting request joins the leader's queue and retries when it is the first.

mod carried_changes;
mod kept_locks;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::lock_spans::{self, LockSpan};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockOwner, LockRange, LockRequest, LockWait};
use cairn_proto::protocol::metadata::{Mutation, MutationResult};
use cairn_proto::shared_memory::{SQLITE_WAL_READERS, is_on};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::kept_locks::Attempt;
use super::carried_flush::{CarriedFlush, FlushWait};
use super::delegations::Delegations;
use super::registrations::Registrations;
use super::router::Router;
use super::shared::Shared;
use super::shared_memory::SharedMemory;
use super::turns::begin_call;
use crate::backend::unexpected;
use crate::calls::detached_call::run_detached;
use crate::calls::release_task::as_release;
use crate::cluster::ClientError;
use crate::handover::{Barrier, LostLock, Subject};
use crate::lease::FileLease;
use crate::lock_table::{ChangingLocks, OWN_SESSION, Using};
use crate::open_files::{FileHandle, FileState};

/// The duration of one poll of the leader's queue. It is shorter than the timeout of one attempt, so that the client
/// detects a failed leader.
const POLL_DURATION: Duration = Duration::from_millis(1000);
/// A signal interrupts an attempt only after this time. A shorter attempt counts as not having waited, so a process that
/// receives frequent signals still gets a free lock.
const INTERRUPTIBLE_AFTER: Duration = Duration::from_secs(1);
/// The interval at which the opener of a lock table checks whether another process on this mount has it.
const JOIN_INTERVAL: Duration = Duration::from_millis(50);

/// The outcome of waiting for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locked {
    /// The caller holds the lock.
    Granted,
    /// The caller was interrupted and does not hold the lock.
    Interrupted,
}

/// A lock that is being granted, or has just been. While this value exists, the lock's owner cannot change any of its
/// locks on the file.
struct GivenLock {
    changing: ChangingLocks,
    /// The locks that the owner held in the range before this lock was granted.
    replaced: Vec<LockSpan>,
}

/// The handle through which an application requests a lock.
#[derive(Clone)]
pub(super) struct LockingHandle {
    pub(super) number: u64,
    pub(super) open: Option<Arc<FileHandle>>,
}

impl LockingHandle {
    /// Fails if the handle has a loss to report.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        self.open.as_ref().map_or(Ok(()), |open| open.check_own_losses())
    }
}

component! {
    /// Acquires and releases file locks for applications.
    pub struct Locks {
        shared: Arc<Shared>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        registrations: Arc<Registrations>,
        flush: Arc<CarriedFlush>,
        memory: Arc<SharedMemory>,
    } with {
        /// Each attempt, and each request that ends a wait in the leader's queue, has a receiver of this channel.
        leaving: watch::Sender<()> = watch::Sender::new(()),
        /// The handles through which applications have requested locks.
        handles: Mutex<HashMap<u64, Weak<FileHandle>>> = Mutex::default(),
    }
}

impl Locks {
    /// Locks a range through an open file. Fails with `Locked` if a lock of another owner conflicts.
    pub(super) async fn lock(
        self: &Arc<Self>,
        request: RequestId,
        handle: &LockingHandle,
        lock: LockRequest,
    ) -> Result<(), ClientError> {
        if self.try_lock(request, handle, lock, Attempt::Once).await? { Ok(()) } else { Err(FsError::Locked.into()) }
    }

    /// Locks a range, and waits until the lock is available or `interrupted` completes. Fails if no leader responds
    /// within the call timeout.
    pub(super) async fn lock_waiting(
        self: &Arc<Self>,
        request: RequestId,
        handle: &LockingHandle,
        lock: LockRequest,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        let ticket = self.shared.locks.ticket();
        tokio::pin!(interrupted);
        let first = Attempt::BeforeWait(ticket);
        if let Some(locked) = self.try_lock_until(request, handle, lock, first, &mut interrupted).await? {
            return Ok(locked);
        }
        let result = self.wait_in_queue(request, handle, lock, ticket, interrupted).await;
        if !matches!(result, Ok(Locked::Granted)) {
            self.leave_queue(request, ticket);
        }
        result
    }

    /// Works like [`Self::lock`], but waits while another mount uses the file as shared memory. LMDB takes a refusal to
    /// mean that a running process has initialized the lock table. It would then use whatever the other mount has left
    /// there, even after a crash.
    pub(super) async fn lock_table(
        self: &Arc<Self>,
        request: RequestId,
        handle: &LockingHandle,
        lock: LockRequest,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        tokio::pin!(interrupted);
        loop {
            if let Some(locked) = self.try_lock_until(request, handle, lock, Attempt::Once, &mut interrupted).await? {
                return Ok(locked);
            }
            if self.shared.locks.blocks(&lock) {
                return Err(FsError::Locked.into());
            }
            let conflict = tokio::select! {
                biased;
                conflict = self.memory.ask_for_conflict(request, lock) => conflict?,
                () = &mut interrupted => return Ok(Locked::Interrupted),
            };
            match conflict {
                Some((held, _)) if held.owner == LockOwner::OTHER_MOUNT => break,
                Some(_) => return Err(FsError::Locked.into()),
                None => {}
            }
        }
        let is_used_here = async {
            while !self.shared.locks.blocks(&lock) {
                tokio::time::sleep(JOIN_INTERVAL).await;
            }
        };
        let mut joins = false;
        let ended = async {
            tokio::select! {
                biased;
                () = is_used_here => joins = true,
                () = &mut interrupted => {}
            }
        };
        let locked = Box::pin(self.lock_waiting(request, handle, lock, ended)).await?;
        if joins && locked == Locked::Interrupted { Err(FsError::Locked.into()) } else { Ok(locked) }
    }

    /// Ends a wait in the leader's queue. A lock that the cluster grants does that too.
    fn leave_queue(&self, request: RequestId, ticket: u64) {
        let (backend, leaving) = (self.shared.backend.clone(), self.leaving.subscribe());
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            let _leaving = leaving;
            if let Err(error) = backend.metadata().leave_lock_queue(request, ticket).await {
                tracing::debug!(%request, %error, "cannot cancel a wait for a lock; the wait will expire automatically");
            }
        });
    }

    /// Waits until the leader knows of all waits that have ended. It would otherwise keep free locks for them.
    pub(super) async fn left_queue(&self) {
        self.leaving.closed().await;
    }

    async fn wait_in_queue(
        self: &Arc<Self>,
        request: RequestId,
        handle: &LockingHandle,
        lock: LockRequest,
        ticket: u64,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Locked, ClientError> {
        tokio::pin!(interrupted);
        loop {
            let poll = async {
                self.memory.refuse_to_join(request, lock).await?;
                self.shared.backend.metadata().await_lock(request, ticket, lock, POLL_DURATION).await
            };
            let turn = tokio::select! {
                turn = poll => turn?,
                () = &mut interrupted => return Ok(Locked::Interrupted),
            };
            match turn {
                LockWait::Busy => {}
                LockWait::Free => {
                    let next = Attempt::AfterWait(ticket);
                    if let Some(locked) = self.try_lock_until(request, handle, lock, next, &mut interrupted).await? {
                        return Ok(locked);
                    }
                }
                LockWait::Deadlock => return Err(FsError::Deadlock.into()),
                LockWait::TooMany => return Err(FsError::NoLocks.into()),
            }
        }
    }

    /// Makes one attempt, which takes long if the holder of the exclusive lease does not respond. Returns `None` if the
    /// lock is refused.
    async fn try_lock_until(
        self: &Arc<Self>,
        request: RequestId,
        handle: &LockingHandle,
        lock: LockRequest,
        attempt: Attempt,
        interrupted: impl Future<Output = ()>,
    ) -> Result<Option<Locked>, ClientError> {
        let given_up = async {
            tokio::time::sleep(INTERRUPTIBLE_AFTER).await;
            // A downgrade is given up only after the call timeout, because another reader could prevent the restoration
            // of the write lock.
            let owned = self.shared.locks.find(lock.inode, lock.owner);
            if owned.is_some_and(|owned| !lock.write && owned.holds_any(lock.range)) {
                self.shared.bound().wait(std::future::pending::<()>()).await;
            }
            interrupted.await;
        };
        tokio::select! {
            biased;
            is_given = self.try_lock(request, handle, lock, attempt) => Ok(is_given?.then_some(Locked::Granted)),
            () = given_up => Ok(Some(Locked::Interrupted)),
        }
    }

    /// Makes one attempt, which returns within the call timeout on a soft mount. A lock that is granted after the caller
    /// has stopped waiting is released again. So is a lock whose handle has had a loss by the time of the grant.
    async fn try_lock(
        self: &Arc<Self>,
        request: RequestId,
        handle: &LockingHandle,
        lock: LockRequest,
        attempt: Attempt,
    ) -> Result<bool, ClientError> {
        check(lock.range)?;
        if let Some(open) = &handle.open {
            self.handles.lock().entry(handle.number).or_insert_with(|| Arc::downgrade(open));
        }
        let (locks, returning, handle, number) = (self.clone(), self.clone(), handle.clone(), handle.number);
        let is_registered = handle.open.is_some();
        let (waiting, leaving) = (Arc::new(()), self.leaving.subscribe());
        let caller = Arc::downgrade(&waiting);
        let call = async move {
            let given = locks.request_lock(request, number, lock, attempt, caller).await?;
            let Some(given) = given else { return Ok(None) };
            if let Err(loss) = handle.check() {
                locks.undo_lock(request, &given, number, &lock).await;
                return Err(loss);
            }
            Ok(Some(given))
        };
        let undo_lock = move |late: Option<GivenLock>| async move {
            let _leaving = leaving;
            if let Some(given) = late {
                let inode = lock.inode;
                tracing::warn!(%request, %inode, "a lock was acquired after its call had ended; releasing it");
                returning.undo_lock(request, &given, number, &lock).await;
                // The grant has recorded the handle again, although the application may have closed it since.
                if is_registered && !returning.handles.lock().contains_key(&number) {
                    returning.release_locks(inode, number);
                }
            } else if attempt != Attempt::Once {
                returning.leave_queue(request, attempt.ticket());
            }
        };
        // A hard mount does not give an attempt up, because a downgrade cannot always be undone.
        let bound = self.shared.bound().lifted_if(self.shared.settings.is_hard);
        let given = run_detached(bound, "lock", call, undo_lock).await?;
        Ok(given.is_some())
    }

    /// Requests a lock. Returns `None` if a lock of another owner conflicts, if the caller has to join the queue, or if
    /// the caller has stopped waiting.
    fn request_lock(
        self: &Arc<Self>,
        request: RequestId,
        handle: u64,
        lock: LockRequest,
        attempt: Attempt,
        caller: Weak<()>,
    ) -> BoxFuture<'_, Result<Option<GivenLock>, ClientError>> {
        Box::pin(async move {
            // The locks of files that were just closed may still be in the process of being released. A non-blocking
            // request must finish those releases first. Otherwise the request would conflict with the locks that are being
            // released. A waiting request can skip this step, because each release wakes the waiting requests.
            //
            // The kernel may also have given the ID of a closed file to this owner, which must not inherit that file's locks.
            let matters = |held: &HeldLock| {
                held.owner == lock.owner || (attempt == Attempt::Once && held.blocks(OWN_SESSION, &lock))
            };
            self.finish_releases(request, lock.inode, Some(handle), matters).await;
            let file = self.shared.files.get(lock.inode);
            let owned = self.enter(file.as_deref(), &lock).await;
            let _call = file.as_deref().map(|file| begin_call(&self.shared, file));
            if let Some(file) = &file
                && !owned.holds_any(LockRange::WHOLE)
                && self.wants_lease(file, &lock)
            {
                // The lease would let the request overtake those that wait for the same lock, so it queues behind them first.
                if matches!(attempt, Attempt::BeforeWait(_)) {
                    return Ok(None);
                }
                self.registrations.acquire_exclusive(request, file).await?;
            }
            let changing = owned.changing().await;
            // The owner may have acquired other locks since its call ended, and a late request must not change them.
            if caller.strong_count() == 0 {
                return Ok(None);
            }
            let replaced = changing.owned.held_within(lock.range);
            let is_downgrade = !lock.write && replaced.iter().any(|span| span.write);
            if is_downgrade {
                self.shared.await_writebacks(lock.inode).await;
            }
            // The conversion of a `flock` lock releases the old lock if it is refused.
            let is_conversion =
                lock.owner.kind == LockKind::Flock && replaced.iter().any(|span| span.write != lock.write);
            if (is_downgrade || is_conversion)
                && let Some(carrying) = self.carry_changes(request, lock.inode, true).await
                && !self.shared.locks.keeps_any(lock.inode)
            {
                self.router.submit(request, carrying.retain(lock.inode, lock.owner, lock.range, false)).await?;
            }
            let is_given = self.lock_owned(request, &changing, handle, lock, attempt).await?;
            if let Some(file) = &file {
                file.lock().exclusive_lease.locked();
            }
            Ok(is_given.then_some(GivenLock { changing, replaced }))
        })
    }

    /// Returns an owner's locks. If this client's turn is over, an owner without a lock first waits for the release of the
    /// lease. The file then has no locks when the next client receives the lease.
    async fn enter(&self, file: Option<&FileState>, lock: &LockRequest) -> Using {
        loop {
            let owned = self.shared.locks.enter(lock.inode, lock.owner);
            let Some(file) = file.filter(|file| file.lock().exclusive_lease.stops_lock_owners()) else { return owned };
            if owned.holds_any(LockRange::WHOLE) {
                return owned;
            }
            drop(owned);
            file.wait_while(FileLease::stops_lock_owners).await;
        }
    }

    /// Returns false if another owner's lock conflicts.
    async fn lock_owned(
        &self,
        request: RequestId,
        ChangingLocks { owned, .. }: &ChangingLocks,
        handle: u64,
        lock: LockRequest,
        attempt: Attempt,
    ) -> Result<bool, ClientError> {
        let _reserved = owned.reserve(lock.range, Some((lock.write, lock.pid)))?;
        if let Some(is_given) = self.lock_locally(request, owned, handle, &lock, attempt).await? {
            if let Attempt::AfterWait(ticket) = attempt {
                self.leave_queue(request, ticket);
            }
            return Ok(is_given);
        }
        let lock =
            if attempt == Attempt::Once { self.memory.mark_wal_reader(request, owned, lock).await } else { lock };
        let result = self.lock_in_cluster(request, owned, handle, lock, attempt.ticket()).await;
        owned.cluster_has_answered();
        result
    }

    async fn lock_in_cluster(
        &self,
        request: RequestId,
        owned: &Using,
        handle: u64,
        lock: LockRequest,
        ticket: u64,
    ) -> Result<bool, ClientError> {
        let mutation = Mutation::SetLock { lock, ticket, behind: false };
        match self.router.submit(request, mutation).await? {
            // The recovery may have listed the applications' locks already, and then releases this one.
            _ if self.shared.backend.has_session_ended() => Err(self.shared.session_is_over()),
            MutationResult::Done => {
                owned.given(&lock, handle);
                Ok(true)
            }
            MutationResult::LockRefused => {
                if lock.owner.kind == LockKind::Flock {
                    owned.gone(LockRange::WHOLE);
                }
                if is_on(&lock, SQLITE_WAL_READERS) && !self.shared.locks.blocks(&lock) {
                    self.memory.warn_of_other_mount(request, lock.inode);
                }
                Ok(false)
            }
            _ => Err(unexpected("a lock request")),
        }
    }

    /// Undoes a lock although it was granted, because the application's call fails. Restores the locks that the
    /// application previously held in the range, because the application still relies on them.
    fn undo_lock<'a>(
        self: &'a Arc<Self>,
        request: RequestId,
        given: &'a GivenLock,
        handle: u64,
        lock: &'a LockRequest,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut added = vec![LockSpan { range: lock.range, write: lock.write, pid: lock.pid }];
            for &LockSpan { range, write, pid } in &given.replaced {
                added = lock_spans::replace(&added, range, None);
                if write != lock.write {
                    let before = LockRequest { range, write, pid, ..*lock };
                    let restored = self.lock_owned(request, &given.changing, handle, before, Attempt::Once).await;
                    if restored != Ok(true) {
                        tracing::error!(%request, ?restored, "cannot restore the previous type of a lock");
                        if write {
                            self.stop_user(LostLock { inode: lock.inode, owner: lock.owner, handle, range, pid });
                        }
                    }
                }
            }
            for span in added {
                if let Err(error) = self.unlock_owned(request, &given.changing, span.range).await {
                    tracing::error!(%request, %error, "cannot release a lock that was acquired too late");
                }
            }
        })
    }

    /// Refuses the changes of a user who still relies on a write lock, until its owner unlocks the range.
    fn stop_user(&self, lost: LostLock) {
        let handle = self.handles.lock().get(&lost.handle).and_then(Weak::upgrade);
        let user = handle.and_then(|handle| handle.user());
        self.shared.files.losses.barriers.raise([Barrier { subject: Subject::Lock(lost), user }]);
    }

    /// Unlocks a range. This sends no request if the owner holds no lock in the range.
    pub async fn unlock(
        self: &Arc<Self>,
        request: RequestId,
        inode: InodeId,
        owner: LockOwner,
        range: LockRange,
    ) -> Result<(), ClientError> {
        check(range)?;
        self.unlock_if(request, (inode, owner), range, |_| true).await
    }

    /// Unlocks a range if `is_due` holds once the owner's earlier changes are complete.
    async fn unlock_if(
        self: &Arc<Self>,
        request: RequestId,
        (inode, owner): (InodeId, LockOwner),
        range: LockRange,
        is_due: fn(&Using) -> bool,
    ) -> Result<(), ClientError> {
        // An unlock that changes nothing does not wait for an attempt of the owner, which may have been interrupted.
        let owned = self.shared.locks.find(inode, owner).filter(|owned| owned.holds_any(range));
        let Some(owned) = owned else { return Ok(()) };
        let changing = owned.changing().await;
        if !changing.owned.holds_any(range) || !is_due(&changing.owned) {
            return Ok(());
        }
        // A late downgrade may have lost its write lock while this unlock was waiting for it.
        let is_given_up = |lost: &LostLock| (lost.inode, lost.owner) == (inode, owner) && range.overlaps(lost.range);
        self.shared.files.losses.barriers.end_locks(is_given_up);
        // The next holder must see what the application has stored into a mapping that it has since removed.
        self.shared.await_writebacks(inode).await;
        let file = self.shared.files.get(inode);
        let _call = file.as_deref().map(|file| begin_call(&self.shared, file));
        self.unlock_owned(request, &changing, range).await
    }

    async fn unlock_owned(
        self: &Arc<Self>,
        request: RequestId,
        ChangingLocks { owned, .. }: &ChangingLocks,
        range: LockRange,
    ) -> Result<(), ClientError> {
        let Using { inode, owner, .. } = *owned;
        let _reserved = owned.reserve(range, None)?;
        let carrying = self.carry_changes(request, inode, !owned.is_closed()).await;
        if self.unlock_locally(request, owned, range).await? {
            return Ok(());
        }
        let unlock = match &carrying {
            Some(carrying) => carrying.retain(inode, owner, range, true),
            None => Mutation::Unlock { inode, owners: vec![owner], range },
        };
        let result = self.router.submit(request, unlock).await;
        // The range is recorded as unlocked even after an error. An error means that the session has ended, and the
        // recovery releases the locks that are not in the table.
        owned.gone(range);
        result.map(|_| ())
    }

    /// Returns a lock that conflicts with `lock`, and whether an application on this client holds the conflicting lock.
    pub async fn lock_in_the_way(
        self: &Arc<Self>,
        request: RequestId,
        lock: LockRequest,
    ) -> Result<Option<(HeldLock, bool)>, ClientError> {
        self.finish_releases(request, lock.inode, None, |held| held.blocks(OWN_SESSION, &lock)).await;
        self.report_locks(request, lock.inode).await?;
        self.memory.ask_for_conflict(request, lock).await
    }

    /// Returns whether an application on this client holds or is requesting a lock on the file.
    pub fn concerns_locks(&self, inode: InodeId) -> bool {
        self.shared.locks.concerns(inode) || self.shared.files.losses.barriers.any_lock(|lost, _| lost.inode == inode)
    }

    /// Records that an owner gives up a range in which it may have lost locks. The unlock itself fails with ESTALE, so the
    /// owner learns of the loss even if it has unlocked only a part.
    pub fn unlock_lost(&self, inode: InodeId, owner: LockOwner, range: LockRange) {
        let barriers = &self.shared.files.losses.barriers;
        barriers.end_locks(|lost| (lost.inode, lost.owner) == (inode, owner) && range.overlaps(lost.range));
    }

    /// Returns whether a process holds or is requesting locks that closing the file would release.
    pub fn closes_locks(&self, inode: InodeId, process: u64) -> bool {
        let owner = LockOwner { kind: LockKind::Posix, id: process };
        self.shared.locks.has(inode, owner)
            || self.shared.files.losses.barriers.any_lock(|lost, _| (lost.inode, lost.owner) == (inode, owner))
    }

    /// Releases the POSIX locks of a process that has closed a descriptor of the file. This includes locks that the
    /// process acquired through other descriptors.
    pub async fn close_locks(self: &Arc<Self>, request: RequestId, inode: InodeId, process: u64) {
        let owner = LockOwner { kind: LockKind::Posix, id: process };
        self.shared.files.losses.barriers.end_locks(|lost| (lost.inode, lost.owner) == (inode, owner));
        if let Err(error) = self.unlock(request, inode, owner, LockRange::WHOLE).await {
            tracing::warn!(%request, %inode, %error, "cannot release the locks of a process that closed the file");
        }
    }

    /// Releases the locks of a file handle after the kernel has released the handle.
    pub(super) fn release_locks(self: &Arc<Self>, inode: InodeId, handle: u64) {
        self.handles.lock().remove(&handle);
        self.unlock_in_background(inode, self.shared.locks.handle_is_gone(inode, handle));
    }

    /// Releases the locks whose handles a predecessor had released just before it handed over the session.
    pub(super) fn release_closed(self: &Arc<Self>) {
        for inode in self.shared.locks.files() {
            self.unlock_in_background(inode, self.shared.locks.closed_owners(inode));
        }
    }

    fn unlock_in_background(self: &Arc<Self>, inode: InodeId, owners: Vec<LockOwner>) {
        for owner in owners {
            let locks = self.clone();
            cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
                locks.unlock_closed(RequestId::random(), inode, owner).await
            });
        }
    }

    async fn unlock_closed(self: &Arc<Self>, request: RequestId, inode: InodeId, owner: LockOwner) {
        // A new open file may have received the same ID from the kernel, and may have acquired locks by now.
        if let Err(error) = self.unlock_if(request, (inode, owner), LockRange::WHOLE, Using::is_closed).await {
            tracing::warn!(%request, %inode, %error, "cannot release the locks of an open file after its last close");
        }
    }

    /// Waits until the client has released those locks that match `matters`, and whose handles applications have closed
    /// before this call. `own` is a handle that is known to be open.
    async fn finish_releases(
        self: &Arc<Self>,
        request: RequestId,
        inode: InodeId,
        own: Option<u64>,
        matters: impl Fn(&HeldLock) -> bool,
    ) {
        let Some(mut handles) = self.shared.locks.locking_handles(inode, own, matters) else { return };
        let open = |number: &u64| self.handles.lock().get(number).and_then(Weak::upgrade);
        handles.retain(|number| open(number).is_none_or(|handle| handle.may_be_closed()));
        if !handles.is_empty() {
            self.shared.kernel().await_releases(&handles).await;
        }
        // The lock changes of one owner are made in order. If another task is already unlocking for the same owner, one
        // of the two unlocks runs first and the other finds nothing left to do.
        join_all(
            self.shared.locks.closed_owners(inode).into_iter().map(|owner| self.unlock_closed(request, inode, owner)),
        )
        .await;
    }

    /// Completes the pending releases of a file's locks, and passes them on. When another client's lock request
    /// conflicts with a lock of this client, the leader asks for this release check before refusing the request. The
    /// response says whether a lock stays retained, because its changes cannot be stored now.
    pub(super) async fn handle_release_check(self: Arc<Self>, inode: InodeId, ticket: u64) {
        let request = RequestId::random();
        self.shared.unlocks.want(inode);
        self.finish_releases(request, inode, None, |_| true).await;
        let is_retained = !as_release(self.pass_on(request, inode, FlushWait::UntilStuck)).await;
        if let Err(error) = self.shared.backend.recall_done(ticket, is_retained).await {
            tracing::debug!(%request, %inode, %error, "the response to a release check was not delivered");
        }
    }
}

/// Rejects an invalid range. Linux sends only valid ranges, and the lock table relies on that.
fn check(range: LockRange) -> Result<(), ClientError> {
    if range.is_valid() { Ok(()) } else { Err(FsError::Invalid.into()) }
}
