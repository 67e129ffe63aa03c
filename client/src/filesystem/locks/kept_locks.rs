//! Decides when this client grants locks locally, and reports those locks to the cluster ([`crate::lock_table`]).

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{Mutation, MutationResult, OpenMode, Query};
use cairn_proto::typed;
use futures::future::join_all;

use super::Locks;
use crate::cluster::ClientError;
use crate::lock_table::{Decision, ToReport, Using};
use crate::open_files::FileState;

/// The kind of attempt to acquire a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The application does not wait.
    Once,
    /// If the lock is refused, the application will wait in the leader's queue. The number (the ticket) identifies the
    /// application's place in the queue.
    BeforeWait(u64),
    /// The application that waits under this number (the ticket) is the first in the leader's queue.
    AfterWait(u64),
}

impl Attempt {
    /// Returns the number that identifies the application's place in the leader's queue, or 0 if the application does
    /// not wait.
    pub(super) fn ticket(self) -> u64 {
        match self {
            Self::Once => 0,
            Self::BeforeWait(ticket) | Self::AfterWait(ticket) => ticket,
        }
    }
}

impl Locks {
    /// Locks a range locally, and returns whether that succeeded. Returns `None` if the request must go to the cluster.
    /// In that case, all locally granted locks on the file have already been reported to the cluster.
    pub(super) async fn lock_locally(
        &self,
        request: RequestId,
        owned: &Using,
        handle: u64,
        lock: &LockRequest,
        attempt: Attempt,
    ) -> Result<Option<bool>, ClientError> {
        if self.may_keep_locks(lock.inode) {
            // The commits under local locks share their requests through the operation log.
            self.delegations.start_log();
        }
        // The exclusive lease is checked again just before the query. Without the lease, another client could lock the
        // file after the query, so the response would not prove that the file is unlocked.
        if self.may_keep_locks(lock.inode)
            && let Some(check) = owned.begin_asking()
            && self.may_keep_locks(lock.inode)
        {
            let lock = LockRequest { owner: LockOwner::UNKNOWN, range: LockRange::WHOLE, write: true, pid: 0, ..*lock };
            let query = typed!(Query::LockInTheWay { session: self.shared.backend.session(), lock });
            if self.router.ask(request, query).await?.is_none() {
                check.found_none();
            }
        }
        loop {
            let keeper_changed = self.shared.locks.keeper_changed();
            if !self.may_keep_locks(lock.inode) {
                self.report_locks(request, lock.inode).await?;
            }
            match owned.lock_locally(lock, handle, attempt != Attempt::Once) {
                Decision::Made => return Ok(Some(true)),
                Decision::Refused => return Ok(Some(false)),
                Decision::ByCluster => return Ok(None),
                Decision::ReportFirst => self.report_locks(request, lock.inode).await?,
                Decision::Wait => keeper_changed.await,
            }
        }
    }

    /// Unlocks a range locally. Returns false if the request must go to the cluster.
    pub(super) async fn unlock_locally(
        &self,
        request: RequestId,
        owned: &Using,
        range: LockRange,
    ) -> Result<bool, ClientError> {
        loop {
            let keeper_changed = self.shared.locks.keeper_changed();
            match owned.unlock_locally(range) {
                Decision::Wait => keeper_changed.await,
                Decision::ReportFirst => self.report_locks(request, owned.inode).await?,
                decision => return Ok(decision == Decision::Made),
            }
        }
    }

    /// Returns whether this client may grant locks on a file locally. This is allowed only under the exclusive lease,
    /// because another client cannot then lock the file without first causing a recall.
    fn may_keep_locks(&self, inode: InodeId) -> bool {
        let holds = || {
            let file = self.shared.files.get(inode);
            file.is_some_and(|file| file.lock().exclusive_lease.may_buffer(&self.shared.leases.time()))
        };
        self.shared.settings.delays_names && holds()
    }

    /// Returns whether an owner's first lock on a file should bring the exclusive lease. A reader's lock does not,
    /// because the lease would take the cached data away from the other readers.
    pub(super) fn wants_lease(&self, file: &FileState, lock: &LockRequest) -> bool {
        let is_wanted = {
            let (now, mut inner) = (self.shared.leases.time().now, file.lock());
            (lock.write || inner.exclusive_lease.turn().has_written())
                && (inner.registration(OpenMode::Write).is_registered()
                    || inner.registration(OpenMode::Write).is_used())
                && inner.exclusive_lease.may_ask(now)
        };
        is_wanted && self.shared.settings.delays_names
    }

    /// Reports all locally granted locks on a file to the cluster, which manages the file's locks from then on.
    pub(crate) async fn report_locks(&self, request: RequestId, inode: InodeId) -> Result<(), ClientError> {
        let report = loop {
            let keeper_changed = self.shared.locks.keeper_changed();
            match self.shared.locks.begin_report(inode) {
                ToReport::Nothing => return Ok(()),
                ToReport::Wait => keeper_changed.await,
                ToReport::Locks(report) => break report,
            }
        };
        let submit = |lock: &LockRequest| {
            self.router.submit(request, Mutation::SetLock { lock: *lock, ticket: 0, behind: false })
        };
        for result in join_all(report.locks.iter().map(submit)).await {
            match result {
                Ok(MutationResult::Done) => {}
                Err(ClientError::Fs(FsError::Stale)) => tracing::debug!(
                    %request, %inode,
                    "the locked file no longer exists"
                ),
                Err(error @ (ClientError::TimedOut { .. } | ClientError::SessionEnded { .. })) => return Err(error),
                // The cluster has refused a lock that this client had already granted, normally because another client
                // has locked the file after an expiry. The application must not continue as if it held the lock. The
                // recovery makes the calls on this file fail, and keeps everything else.
                refusal => {
                    tracing::error!(%request, %inode, ?refusal, "the server refused a lock that the client had granted");
                    self.shared.backend.metadata().abandon();
                    return Err(self.shared.session_is_over());
                }
            }
        }
        report.over();
        Ok(())
    }

    /// Reports a file's locks to the cluster before the file's exclusive lease is released. Retries until the report
    /// succeeds or the session ends.
    pub(crate) async fn report_locks_until_done(&self, request: RequestId, inode: InodeId) {
        while let Err(error @ ClientError::TimedOut { .. }) = self.report_locks(request, inode).await {
            tracing::warn!(
                %request, %inode, %error,
                "another client is waiting for locks that cannot be reported to the cluster yet"
            );
        }
    }
}
