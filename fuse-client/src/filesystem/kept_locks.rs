//! When this mount decides on locks by itself, and how the cluster learns of them ([`crate::lock_book`]).

use std::sync::Arc;
use std::time::Duration;

use cairn_common::client::ClientError;
use cairn_common::ids::{InodeId, RequestId};
use cairn_common::protocol::FsError;
use cairn_common::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_common::protocol::metadata::{Mutation, MutationResult, Query, QueryResult};
use futures::future::join_all;

use super::Filesystem;
use crate::backend::unexpected;
use crate::lock_book::{Decision, ToTell, Using};

/// The longest wait for the end of a session whose locks the server has refused.
const CLOSE_WITHIN: Duration = Duration::from_secs(2);

/// How a lock is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The application does not wait.
    Once,
    /// The application will wait under this ticket if the lock is refused.
    BeforeWait(u64),
    /// The ticket is in the leader's queue and has its turn. The server must grant the lock, because that ends the turn.
    InTurn(u64),
}

impl Attempt {
    /// The ticket as the server expects it: 0 without a wait.
    pub(super) fn ticket(self) -> u64 {
        match self {
            Self::Once => 0,
            Self::BeforeWait(ticket) | Self::InTurn(ticket) => ticket,
        }
    }
}

impl Filesystem {
    /// Locks a range without the cluster. None: the cluster decides, and knows all locks of the file.
    pub(super) async fn lock_here(
        self: &Arc<Self>,
        request: RequestId,
        owned: &Using,
        handle: u64,
        lock: &LockRequest,
        attempt: Attempt,
    ) -> Result<Option<bool>, ClientError> {
        if matches!(attempt, Attempt::InTurn(_)) {
            // Local granting cannot resume meanwhile: it starts only while no other owner uses the file.
            self.tell_locks(request, lock.inode).await?;
            return Ok(None);
        }
        if self.may_keep_locks(lock.inode) && owned.begin_asking() {
            // A lease that came after the question would prove nothing.
            let is_alone = self.may_keep_locks(lock.inode) && self.is_unlocked(request, lock.inode).await?;
            owned.asked(is_alone);
        }
        loop {
            let told = self.locks.told();
            if !self.may_keep_locks(lock.inode) {
                self.tell_locks(request, lock.inode).await?;
            }
            match owned.lock_here(lock, handle, attempt != Attempt::Once) {
                Decision::Made => return Ok(Some(true)),
                Decision::Refused => return Ok(Some(false)),
                Decision::ByCluster => return Ok(None),
                Decision::TellFirst => self.tell_locks(request, lock.inode).await?,
                Decision::Wait => told.await,
            }
        }
    }

    /// Unlocks a range without the cluster. False: the cluster has to do it.
    pub(super) async fn unlock_here(
        self: &Arc<Self>,
        request: RequestId,
        owned: &Using,
        inode: InodeId,
        range: LockRange,
    ) -> Result<bool, ClientError> {
        loop {
            let told = self.locks.told();
            match owned.unlock_here(range) {
                Decision::Wait => told.await,
                Decision::TellFirst => self.tell_locks(request, inode).await?,
                decision => return Ok(decision == Decision::Made),
            }
        }
    }

    /// Whether no other mount can be given a lock on the file without this one being told.
    fn may_keep_locks(&self, inode: InodeId) -> bool {
        let holds = || {
            let file = self.files.get(inode);
            file.is_some_and(|file| file.lock().exclusive_lease.may_buffer(&self.leases.time()))
        };
        self.settings.delays_names && holds() && self.log.lock().is_offered()
    }

    /// Whether nobody has locks on a file, if no program of this mount has any.
    async fn is_unlocked(&self, request: RequestId, inode: InodeId) -> Result<bool, ClientError> {
        let owner = LockOwner { kind: LockKind::Unseen, id: u64::MAX };
        let lock = LockRequest { inode, owner, range: LockRange::WHOLE, write: true, pid: 0 };
        match self.query(request, Query::LockInTheWay { session: self.backend.session(), lock }).await? {
            QueryResult::Lock(held) => Ok(held.is_none()),
            _ => Err(unexpected("a query for a lock")),
        }
    }

    /// The cluster learns of all locks on a file, and decides from then on.
    pub(super) async fn tell_locks(self: &Arc<Self>, request: RequestId, inode: InodeId) -> Result<(), ClientError> {
        let telling = loop {
            let told = self.locks.told();
            match self.locks.begin_telling(inode) {
                ToTell::Nothing => return Ok(()),
                ToTell::Wait => told.await,
                ToTell::Locks(telling) => break telling,
            }
        };
        let submit =
            |lock: &LockRequest| self.submit(request, Mutation::SetLock { lock: *lock, ticket: 0, behind: false });
        for result in join_all(telling.locks.iter().map(submit)).await {
            match result {
                Ok(MutationResult::Done) => {}
                Err(ClientError::Fs(FsError::Stale)) => tracing::debug!(%request, %inode, "the locked file is gone"),
                Err(error @ (ClientError::TimedOut { .. } | ClientError::SessionFenced { .. })) => return Err(error),
                // The application must not continue as if it held the lock. Without the session, its calls fail.
                refusal => {
                    tracing::error!(%request, %inode, ?refusal, "the server refused a granted lock; ending the session");
                    if let Err(error) = self.backend.close(CLOSE_WITHIN).await {
                        tracing::warn!(%error, "the session could not be closed");
                    }
                    return Err(self.session_is_over());
                }
            }
        }
        telling.over();
        Ok(())
    }

    /// The same before the exclusive lease is given back: until it is done, or the session is over and with it all locks.
    pub(super) async fn tell_locks_for_good(self: &Arc<Self>, request: RequestId, inode: InodeId) {
        while let Err(error @ ClientError::TimedOut { .. }) = self.tell_locks(request, inode).await {
            tracing::warn!(%request, %inode, %error, "another mount waits for locks that the cluster does not learn of yet");
        }
    }
}
