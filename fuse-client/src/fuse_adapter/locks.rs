//! Handles lock requests. The client determines the owner of each lock, and waits for a lock until the caller is
//! interrupted.

use std::time::Instant;

use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use fuser::{Errno, ReplyEmpty, ReplyLock};

use super::FuseAdapter;
use super::caller_task::{CallerTask, LockCall};
use super::dispatch::finish;
use super::replies::reply_empty;
use cairn_client::filesystem::locks::Locked;

/// A request to acquire, release or test a lock.
#[derive(Clone, Copy, Debug)]
pub(super) struct KernelLockRequest {
    pub(super) task: CallerTask,
    pub(super) inode: InodeId,
    pub(super) handle: u64,
    /// The kernel's ID for the lock owner. The ID identifies a process for POSIX locks, and an open file for other
    /// locks.
    pub(super) kernel_owner: u64,
    pub(super) range: LockRange,
    /// The ID of the calling process.
    pub(super) pid: u32,
}

impl KernelLockRequest {
    /// Returns the owner of the lock. An open file is identified by its handle number, which is never reused. The
    /// kernel's owner ID is unsuitable for open files. After a file is closed, the kernel may reuse its ID for another
    /// file before the client learns of the close.
    fn owner(&self, call: LockCall) -> LockOwner {
        let of_handle = |kind| LockOwner { kind, id: self.handle };
        match call {
            LockCall::Flock => of_handle(LockKind::Flock),
            LockCall::Ofd => of_handle(LockKind::Ofd),
            // The client could not tell which system call made this request. A `flock` always covers the whole file, so
            // only a request for the whole file can come from `flock`.
            LockCall::Unseen if self.range == LockRange::WHOLE => of_handle(LockKind::Unseen),
            LockCall::Posix | LockCall::Unseen => LockOwner { kind: LockKind::Posix, id: self.kernel_owner },
        }
    }

    /// Returns the owners whose locks an unlock request releases.
    fn owners(&self, call: LockCall) -> Vec<LockOwner> {
        match call {
            LockCall::Unseen => {
                let calls = [LockCall::Flock, LockCall::Ofd, LockCall::Posix, LockCall::Unseen];
                calls.into_iter().map(|call| self.owner(call)).collect()
            }
            call => vec![self.owner(call)],
        }
    }

    fn lock(&self, call: LockCall, write: bool) -> LockRequest {
        LockRequest { inode: self.inode, owner: self.owner(call), range: self.range, write, pid: self.pid }
    }
}

impl FuseAdapter {
    /// Handles F_SETLK, F_SETLKW and flock. `kind` is F_RDLCK, F_WRLCK or F_UNLCK.
    pub(super) fn set_lock(&self, asked: KernelLockRequest, kind: i32, wait: bool, reply: ReplyEmpty) {
        let write = match kind {
            libc::F_RDLCK => false,
            libc::F_WRLCK => true,
            libc::F_UNLCK => return self.unlock(asked, reply),
            _ => return reply.error(Errno::EINVAL),
        };
        let (serving, request) = (self.serving.clone(), RequestId::random());
        let (begun, bound) = (Instant::now(), self.core().settings().call_timeout);
        // There is no overall timeout here. The `Filesystem` applies a timeout to each attempt, and releases the lock
        // if it is granted after that timeout. A signal to the calling application ends the wait.
        self.begin("setlk", async move {
            let filesystem = serving.ready().await;
            let lock = asked.lock(asked.task.lock_call().await, write);
            let result = if !wait {
                filesystem.lock(request, asked.handle, lock).await.map(|()| Locked::Granted)
            } else if asked.task.is_visible() {
                filesystem.lock_waiting(request, asked.handle, lock, asked.task.interrupted()).await
            } else {
                // The client cannot see this caller's signals, so the wait ends after the usual request timeout.
                // Without a timeout, not even a fatal signal could end the caller's wait.
                let waiting = filesystem.lock_waiting(request, asked.handle, lock, tokio::time::sleep(bound));
                let tried = "the process that requested the lock is not visible to the client".to_owned();
                match waiting.await {
                    Ok(Locked::Interrupted) => Err(ClientError::TimedOut { what: "lock", waited: bound, tried }),
                    result => result,
                }
            };
            match finish(if wait { "setlkw" } else { "setlk" }, request, begun, result) {
                Ok(Locked::Granted) => reply.ok(),
                Ok(Locked::Interrupted) => reply.error(Errno::EINTR),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn unlock(&self, asked: KernelLockRequest, reply: ReplyEmpty) {
        if !self.core().concerns_locks(asked.inode) {
            return reply.ok();
        }
        let (serving, request) = (self.serving.clone(), RequestId::random());
        let work = async move {
            let filesystem = serving.ready().await;
            for owner in asked.owners(asked.task.lock_call().await) {
                filesystem.unlock(request, asked.inode, owner, asked.range).await?;
            }
            Ok(())
        };
        self.run("setlk", request, work, |result| reply_empty(reply, result));
    }

    /// Handles F_GETLK. Returns a conflicting lock. The result contains the holder's process ID if the holder is on
    /// this client, and 0 otherwise.
    pub(super) fn get_lock(&self, asked: KernelLockRequest, kind: i32, reply: ReplyLock) {
        let (serving, request) = (self.serving.clone(), RequestId::random());
        let work = async move {
            let filesystem = serving.ready().await;
            let lock = asked.lock(asked.task.lock_call().await, kind == libc::F_WRLCK);
            filesystem.lock_in_the_way(request, lock).await
        };
        self.run_on_runtime("getlk", request, work, move |result| match result {
            Ok(None) => reply.locked(asked.range.start, asked.range.end, libc::F_UNLCK, 0),
            Ok(Some((held, is_ours))) => {
                let kind = if held.write { libc::F_WRLCK } else { libc::F_RDLCK };
                reply.locked(held.range.start, held.range.end, kind, if is_ours { held.pid } else { 0 });
            }
            Err(errno) => reply.error(errno),
        });
    }
}
