//! Handles the requests that acquire, release and test locks.

use std::time::Instant;

use cairn_client::filesystem::gate::Access;
use cairn_proto::ids::RequestId;
use fuser::{Errno, ReplyEmpty, ReplyLock, Request};

use super::lock_queue::WaitingLock;
use super::lock_request::KernelLockRequest;
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::dispatch::finish;
use crate::fuse_adapter::replies::reply_empty;

impl FuseAdapter {
    /// Handles F_SETLK, F_SETLKW and flock. `kind` is F_RDLCK, F_WRLCK or F_UNLCK.
    pub(crate) fn set_lock(&self, req: &Request, asked: KernelLockRequest, kind: i32, wait: bool, reply: ReplyEmpty) {
        let write = match kind {
            libc::F_RDLCK => false,
            libc::F_WRLCK => true,
            libc::F_UNLCK => return self.unlock(asked, reply),
            _ => return reply.error(Errno::EINVAL),
        };
        if wait {
            let waiting = WaitingLock { unique: req.request_id().0, asked, write };
            return self.begin("setlk", Access::during(self.lock_queue.clone().wait(waiting, Some(reply))));
        }
        let (serving, request, begun) = (self.serving.clone(), RequestId::random(), Instant::now());
        // The `Filesystem` applies the timeout, and releases the lock if it is granted after that timeout.
        let locking = Access::during(async move {
            let filesystem = serving.ready().await?;
            filesystem.lock(request, asked.handle, asked.lock(&filesystem, write).await?).await
        });
        self.begin("setlk", async move { reply_empty(reply, finish("setlk", request, begun, locking.await)) });
    }

    fn unlock(&self, asked: KernelLockRequest, reply: ReplyEmpty) {
        let core = self.core();
        if !core.concerns_locks(asked.inode) && core.handle(asked.handle).is_ok() {
            return reply.ok();
        }
        let (serving, request) = (self.serving.clone(), RequestId::random());
        let work = async move {
            let filesystem = serving.eventually_ready().await;
            filesystem.unlock_lost(asked.origin(true), asked.range);
            filesystem.unlock(request, asked.inode, asked.owner(&filesystem, true).await?, asked.range).await
        };
        self.run("setlk", request, work, |result| reply_empty(reply, result));
    }

    /// Handles F_GETLK. Returns a conflicting lock. The result contains the holder's process ID if the holder is on
    /// this client, and 0 otherwise.
    pub(crate) fn get_lock(&self, asked: KernelLockRequest, kind: i32, reply: ReplyLock) {
        if kind == libc::F_UNLCK {
            // This asks for the caller's own OFD lock, which Linux itself refuses before 6.5.
            return reply.error(Errno::EINVAL);
        }
        let (serving, request) = (self.serving.clone(), RequestId::random());
        let work = async move {
            let filesystem = serving.ready().await?;
            filesystem.lock_in_the_way(request, asked.lock(&filesystem, kind == libc::F_WRLCK).await?).await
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
