//! Translates the kernel's lock requests into the cluster's terms, which includes determining the owner of each lock.

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use serde::{Deserialize, Serialize};

use super::caller_task::{CallerTask, LockCall};

/// A request to acquire, release or test a lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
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
    /// Fails with ESTALE if the open file was lost with an earlier session. The application would otherwise believe that
    /// it has held its lock throughout, and closing the file would not release a new lock.
    pub(super) fn check_handle(&self, filesystem: &Filesystem) -> Result<(), ClientError> {
        filesystem.handle(self.handle).map(drop)
    }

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
    pub(super) fn owners(&self, call: LockCall) -> Vec<LockOwner> {
        match call {
            LockCall::Unseen => {
                let calls = [LockCall::Flock, LockCall::Ofd, LockCall::Posix, LockCall::Unseen];
                calls.into_iter().map(|call| self.owner(call)).collect()
            }
            call => vec![self.owner(call)],
        }
    }

    pub(super) fn lock(&self, call: LockCall, write: bool) -> LockRequest {
        LockRequest { inode: self.inode, owner: self.owner(call), range: self.range, write, pid: self.pid }
    }
}
