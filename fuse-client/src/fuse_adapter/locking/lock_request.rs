//! Translates the kernel's lock requests into the cluster's terms. A `flock` lock belongs to its handle, and an `fcntl`
//! lock to the owner that the kernel names, which is a process or an open file. The client need not know which of the
//! two it is.

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use fuser::{FileHandle, INodeNo};
use serde::{Deserialize, Serialize};

use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::dispatch::Call;

/// A request to acquire, release or test a lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct KernelLockRequest {
    pub(crate) owner: LockOwner,
    pub(crate) task: CallerTask,
    pub(crate) inode: InodeId,
    pub(crate) handle: u64,
    /// The kernel's ID for the lock owner. The ID identifies a process for POSIX locks, and an open file for other
    /// locks.
    pub(crate) kernel_owner: u64,
    pub(crate) range: LockRange,
    /// The ID of the calling process.
    pub(crate) pid: u32,
}

impl KernelLockRequest {
    pub(crate) fn fcntl(
        call: &Call,
        (ino, fh): (INodeNo, FileHandle),
        owner: fuser::LockOwner,
        (start, end): (u64, u64),
        pid: u32,
    ) -> Self {
        let (task, range) = (call.task(), LockRange { start, end });
        let (kernel_owner, owner) = (owner.0, LockOwner { kind: LockKind::Posix, id: owner.0 });
        Self { owner, task, inode: InodeId(ino.0), handle: fh.0, kernel_owner, range, pid }
    }

    pub(crate) fn flock(call: &Call, file: (INodeNo, FileHandle), owner: fuser::LockOwner, pid: u32) -> Self {
        let asked = Self::fcntl(call, file, owner, (0, LockRange::LAST), pid);
        Self { owner: LockOwner { kind: LockKind::Flock, id: asked.handle }, ..asked }
    }

    /// Fails with ESTALE if the open file was lost with an earlier session. The application would otherwise believe
    /// that it has held its lock throughout, and closing the file would not release a new lock.
    pub(crate) fn check(&self, filesystem: &Filesystem) -> Result<(), ClientError> {
        filesystem.handles.handle(self.handle).map(drop)
    }

    pub(crate) fn lock(&self, filesystem: &Filesystem, write: bool) -> Result<LockRequest, ClientError> {
        let Self { inode, owner, range, pid, .. } = *self;
        self.check(filesystem).map(|()| LockRequest { inode, owner, range, write, pid })
    }
}
