//! Translates the kernel's lock requests into the cluster's terms.

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::locks::owners::{LockCall, LockOrigin};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::{LockOwner, LockRange, LockRequest};
use fuser::{FileHandle, INodeNo};
use serde::{Deserialize, Serialize};

use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::dispatch::Call;

/// A request to acquire, release or test a lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct KernelLockRequest {
    /// A handover passes this field on separately, because release 0.4.0 does not know it.
    #[serde(skip)]
    pub(crate) call: LockCall,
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
        Self { call: LockCall::Fcntl, task, inode: InodeId(ino.0), handle: fh.0, kernel_owner: owner.0, range, pid }
    }

    pub(crate) fn flock(call: &Call, file: (INodeNo, FileHandle), owner: fuser::LockOwner, pid: u32) -> Self {
        Self { call: LockCall::Flock, ..Self::fcntl(call, file, owner, (0, LockRange::LAST), pid) }
    }

    /// Returns the owner. Fails with ESTALE if the open file was lost with an earlier session. The application would
    /// otherwise believe that it has held its lock throughout, and closing the file would not release a new lock.
    pub(crate) async fn owner(&self, filesystem: &Filesystem, unlocks: bool) -> Result<LockOwner, ClientError> {
        filesystem.handles.handle(self.handle)?;
        Ok(filesystem.lock_owner(self.origin(unlocks), self.task.lock_kind()).await)
    }

    pub(crate) fn origin(&self, unlocks: bool) -> LockOrigin {
        let Self { inode, handle, kernel_owner, pid, .. } = *self;
        // A `flock` always covers the whole file.
        let call = if self.range == LockRange::WHOLE { self.call } else { LockCall::Fcntl };
        LockOrigin { call, inode, handle, kernel_owner, pid: (!unlocks).then_some(pid) }
    }

    pub(crate) async fn lock(&self, filesystem: &Filesystem, write: bool) -> Result<LockRequest, ClientError> {
        let owner = self.owner(filesystem, false).await?;
        Ok(LockRequest { inode: self.inode, owner, range: self.range, write, pid: self.pid })
    }
}
