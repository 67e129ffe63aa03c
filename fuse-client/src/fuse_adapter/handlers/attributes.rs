//! Handles the requests for attributes, which are GETATTR and STATX. STATX also returns the birth time. This module
//! also supports `open_by_handle_at` and NFS servers. Both can present a file handle after the kernel has dropped the
//! inode from its cache.

use std::ffi::OsStr;
use std::time::Duration;

use cairn_client::lifecycle::request::Admission;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Attributes;
use fuser::{Errno, FileHandle, Generation, INodeNo, ReplyAttr, ReplyEntry, ReplyStatx, StatxAttr};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::sizes::Goal;
use crate::fuse_adapter::convert::{file_attr, inode};
use crate::fuse_adapter::dispatch::{Call, Core, query};
use crate::fuse_adapter::mounting::unmounting::bounded_for_unmount;

/// A reply that contains only attributes.
pub(crate) trait AttributesReply: Send + 'static {
    /// Sends the attributes, which the kernel may cache for `ttl`.
    fn send(self, ttl: Duration, attributes: &Attributes);
    /// Sends an error.
    fn refuse(self, errno: Errno);
}

impl AttributesReply for ReplyAttr {
    fn send(self, ttl: Duration, attributes: &Attributes) {
        self.attr(&ttl, &file_attr(attributes));
    }

    fn refuse(self, errno: Errno) {
        self.error(errno);
    }
}

impl AttributesReply for ReplyStatx {
    fn send(self, ttl: Duration, attributes: &Attributes) {
        let btime = Some(attributes.btime.to_system());
        self.statx(&ttl, &StatxAttr { btime, ..file_attr(attributes).into() });
    }

    fn refuse(self, errno: Errno) {
        self.error(errno);
    }
}

impl FuseAdapter {
    /// Handles GETATTR and STATX. The kernel passes a handle before a read through its pages and before a seek to
    /// the end, but not for fstat(2).
    pub(crate) fn reply_attributes<R: AttributesReply>(
        &self,
        call: Call,
        ino: INodeNo,
        fh: Option<FileHandle>,
        reply: R,
    ) {
        let (core, size) = (self.core(), self.kernel.sizes.get(inode(ino)));
        let (reads, handle) = (fh.is_some(), fh.and_then(|fh| core.handles.handle(fh.0).ok()));
        // Such a handle needs no attributes for a read, and a seek has the file's lock.
        let seeks = handle.is_some_and(|handle| self.abilities.goes_past_pages(&handle));
        size.iter().for_each(|size| if seeks { size.locks() } else { size.continues(call.thread) });
        let goal = move |file: &Attributes| if reads { Goal::Read(file.size) } else { Goal::Stat(file.size) };
        if let Some((attributes, ttl)) = core.cache.cached_attributes(inode(ino))
            && !self.kernel.must_see_requests(inode(ino))
            && !(reads && core.cache.pages().has_unleased_pages(inode(ino)))
            && size.map_or(!reads, |size| {
                size.is_settled(goal(&attributes), || core.last_attributes(inode(ino)).unwrap_or(attributes))
            })
        {
            call.served(true);
            return reply.send(self.kernel.attribute_ttl(&attributes, ttl, call.begun), &attributes);
        }
        let (request, pid, is_root, ttls) = (call.caller.request, call.thread, ino == INodeNo::ROOT, self.cache_ttls());
        let (kernel, guard) = (self.kernel.clone(), is_root.then(|| self.unmount_guard.clone()));
        let serving = self.serving.clone();
        let attributes = move |core: Core| async move { core.reader.attributes(request, inode(ino)).await };
        let work = async move |admission: Admission| {
            kernel.until_usable(pid, inode(ino)).await;
            let attributes = query(&admission, &kernel.moved.calls, attributes);
            let Some(guard) = guard else {
                let (file, core) = (attributes.await?, admission.current());
                let size = match reads {
                    true => Some(kernel.sizes.get_or_unknown(file.inode, || Some(file))),
                    false => kernel.sizes.get(file.inode),
                };
                let Some(size) = size else { return Ok((file, true)) };
                // Any step makes the kernel discard this response, whose new time would drop outdated pages.
                let takes_step = !size.is_settled(goal(&file), || core.last_attributes(file.inode).unwrap_or(file));
                if reads && takes_step && core.may_have_raced_pages(file.inode) {
                    core.cache.pages().fills_unleased(file.inode);
                }
                if reads || takes_step {
                    core.cache.pages().drop_unleased(file.inode).await;
                }
                let Some(settler) = kernel.settler(size, file, serving) else { return Ok((file, true)) };
                let is_settled = Box::pin(settler.settle(goal(&file))).await.inspect_err(|_| settler.give_up()).is_ok();
                kernel.sizes.prune(file.inode, false, || core.is_open(file.inode));
                return Ok((file, is_settled));
            };
            let answer = bounded_for_unmount(pid, "attributes of the mount point", attributes).await;
            // `umount` normally sends a STATFS after this request, and the client stores its pending changes when that
            // STATFS arrives. If this request fails, `umount` sends no STATFS, so the client must store the changes
            // now.
            if answer.is_err() && guard.applies(&admission.current(), pid) {
                Box::pin(guard.store(&admission.current(), pid)).await?;
            }
            answer.map(|root| (root, true))
        };
        let respond = move |result: Result<(Attributes, bool), Errno>| match result {
            Ok((attributes, true)) => reply.send(ttls.attributes(&attributes), &attributes),
            // Only the response itself can still bring the attributes.
            Ok((attributes, false)) => reply.send(Duration::ZERO, &attributes),
            Err(errno) => reply.refuse(errno),
        };
        self.run(call, work, respond, drop);
    }

    /// Handles a lookup of `.` or `..`. If the inode of a file handle is no longer cached, the kernel resolves the
    /// handle by looking up `.`. It does so even if the inode is not a directory. The kernel looks up `..` to find the
    /// parent directory.
    pub(crate) fn look_up_handle(&self, call: Call, ino: INodeNo, dots: &OsStr, reply: ReplyEntry) {
        let (caller, ttls, goes_up) = (call.caller, self.cache_ttls(), dots == "..");
        let work = async move |filesystem: Core| {
            let found =
                if goes_up { filesystem.directories.parent(caller.request, inode(ino)).await? } else { inode(ino) };
            filesystem.directories.check_in_root(caller.request, found).await?;
            let attributes = filesystem.reader.attributes(caller.request, found).await?;
            // An unlinked file is reported as stale. No application on this client can have the file open. The kernel
            // sends this lookup only for an inode that it has dropped from its cache, and it never drops the inode of
            // an open file.
            if attributes.links == 0 { Err(FsError::Stale.into()) } else { Ok(attributes) }
        };
        self.perform(call, work, move |result| match result {
            Ok(attributes) => {
                let ttl = ttls.kernel.lookup_ttl(&attributes, ttls.attributes(&attributes));
                reply.entry_with_ttls(&ttl, &Duration::ZERO, &file_attr(&attributes), Generation(0));
            }
            Err(errno) => reply.error(errno),
        });
    }
}
