//! Handles the requests that acquire, release and test locks.

use cairn_client::lifecycle::request::Wait;
use cairn_proto::protocol::locks::LockKind;
use cairn_proto::shared_memory::LMDB_TABLE;
use fuser::{Errno, LockType, ReplyEmpty, ReplyLock};

use super::lock_queue::WaitingLock;
use super::lock_request::KernelLockRequest;
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::dispatch::{Call, Core, check_session};
use crate::fuse_adapter::replies::reply_empty;

impl FuseAdapter {
    /// Handles F_SETLK, F_SETLKW and flock.
    pub(crate) fn set_lock(&self, mut call: Call, asked: KernelLockRequest, kind: LockType, reply: ReplyEmpty) {
        call.operation = "setlk";
        let write = match kind {
            LockType::Read => false,
            LockType::Write => true,
            LockType::Unlock => return self.unlock(call, asked, reply),
        };
        let request = call.caller.request;
        let is_blocking = call.request.wait == Wait::ForLock;
        let is_on_table = asked.owner.kind == LockKind::Posix && asked.range == LMDB_TABLE;
        if is_on_table && self.lock_queue.take_timeout(asked.handle) && is_blocking && !write {
            return reply.error(Errno::ETIMEDOUT);
        }
        if is_blocking || (is_on_table && write) {
            call.operation = if is_blocking { "setlkw" } else { "setlk" };
            call.request.wait = Wait::ForLock;
            let waiting = WaitingLock { unique: call.unique, asked, write, opens_table: !is_blocking };
            let queue = self.lock_queue.clone();
            let answering = queue.clone();
            let respond = move |result| answering.answer(waiting, result, Some(reply));
            return self.run(call, move |admission| queue.wait(admission, request, waiting), respond, drop);
        }
        // The `Filesystem` releases a lock that is granted after this work has been canceled.
        let work = async move |core: Core| core.lock(request, asked.handle, asked.lock(&core, write)?).await;
        self.perform(call, work, |result| reply_empty(reply, result));
    }

    fn unlock(&self, call: Call, asked: KernelLockRequest, reply: ReplyEmpty) {
        let (core, request) = (self.core(), call.caller.request);
        if !core.locks.concerns_locks(asked.inode) && core.handles.handle(asked.handle).is_ok() {
            return reply.ok();
        }
        let work = async move |core: Core| {
            core.locks.unlock_lost(asked.inode, asked.owner, asked.range);
            asked.check(&core)?;
            let unlocked = core.locks.unlock(request, asked.inode, asked.owner, asked.range).await;
            check_session(&core).and(unlocked)
        };
        self.perform(call, work, |result| reply_empty(reply, result));
    }

    /// Handles F_GETLK. Returns a conflicting lock. The result contains the holder's process ID if the holder is on
    /// this client, and 0 otherwise.
    pub(crate) fn get_lock(&self, call: Call, asked: KernelLockRequest, kind: LockType, reply: ReplyLock) {
        if kind == LockType::Unlock {
            // This asks for the caller's own OFD lock, which Linux itself refuses before 6.5.
            return reply.error(Errno::EINVAL);
        }
        let request = call.caller.request;
        let work = async move |core: Core| {
            core.locks.lock_in_the_way(request, asked.lock(&core, kind == LockType::Write)?).await
        };
        self.perform(call.on_runtime(), work, move |result| match result {
            Ok(None) => reply.locked(asked.range.start, asked.range.end, LockType::Unlock, 0),
            Ok(Some((held, is_ours))) => {
                let kind = if held.write { LockType::Write } else { LockType::Read };
                reply.locked(held.range.start, held.range.end, kind, if is_ours { held.pid } else { 0 });
            }
            Err(errno) => reply.error(errno),
        });
    }
}
