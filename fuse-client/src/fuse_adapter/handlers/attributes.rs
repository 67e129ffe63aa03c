//! Handles the requests for attributes, which are GETATTR and STATX. STATX also returns the birth time. This module
//! also supports `open_by_handle_at` and NFS servers. Both can present a file handle after the kernel has dropped the
//! inode from its cache.

use std::ffi::OsStr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_client::lifecycle::request::Admission;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Attributes;
use fuser::{Errno, Generation, INodeNo, ReplyAttr, ReplyEntry, ReplyStatx, StatxAttr};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::truncations::End;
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

/// The maximum amount by which `as_if_modified` shifts a modification time, in nanoseconds.
const MOVED_AT_MOST: u32 = 1_000_000;

/// Returns the attributes with a slightly shifted modification time, so that the kernel considers the file modified.
/// The kernel drops the file's cached pages when it applies such attributes (FUSE_AUTO_INVAL_DATA). Applications see
/// the shifted time only with AT_STATX_DONT_SYNC, because the kernel otherwise requests the attributes again.
pub(crate) fn as_if_modified(attributes: Attributes) -> Attributes {
    static MOVED: AtomicU32 = AtomicU32::new(0);
    let moved = MOVED.fetch_add(1, Ordering::Relaxed) % MOVED_AT_MOST + 1;
    let nanos = (attributes.mtime.nanos + moved) % 1_000_000_000;
    Attributes { mtime: Timestamp { nanos, ..attributes.mtime }, ..attributes }
}

impl FuseAdapter {
    /// Handles GETATTR and STATX. `reads` is true if the kernel needs the attributes to serve a read from its page
    /// cache.
    pub(crate) fn reply_attributes<R: AttributesReply>(&self, call: Call, ino: INodeNo, reads: bool, reply: R) {
        let size_request = reads.then(|| self.kernel.late_sizes.begin(inode(ino), call.thread));
        let (for_read, invalidation) = reads.then(|| self.kernel.overdue_pages.begin_request(inode(ino))).unzip();
        let invalidation = invalidation.flatten();
        let must_notify =
            reads && self.kernel.limits.is_some() && self.core().kernel_writes.delay_keeps_stale_pages(inode(ino));
        let cached = || match reads {
            true => self.core().cache.try_attributes(inode(ino)).map(|attributes| (attributes, None)),
            false => self.core().cache.cached_attributes(inode(ino)).map(|(attributes, ttl)| (attributes, Some(ttl))),
        };
        if invalidation.is_none()
            && !must_notify
            && let Some((attributes, ttl)) = cached()
            && !self.kernel.must_see_requests(inode(ino))
            && !self.core().is_growing(inode(ino))
            && !self.kernel.truncations.delays(inode(ino), End::InAttributes(attributes.size))
            && (reads || !self.kernel.extensions.awaits_other(inode(ino), call.thread))
        {
            call.served(true);
            let ttl = ttl.unwrap_or_else(|| self.core().cache.ttl_before_read(&attributes));
            if reads && self.core().cache.pages().answer_drops_pages(inode(ino)) {
                return reply.send(Duration::ZERO, &as_if_modified(attributes));
            }
            return reply.send(self.kernel.attribute_ttl(attributes.inode, ttl, call.begun), &attributes);
        }
        let in_progress = for_read.unwrap_or_else(|| self.kernel.overdue_pages.begin_request(inode(ino)).0);
        let (request, pid, is_root, ttls) = (call.caller.request, call.thread, ino == INodeNo::ROOT, self.cache_ttls());
        let (kernel, guard) = (self.kernel.clone(), is_root.then(|| self.unmount_guard.clone()));
        let attributes = move |core: Core| async move {
            let attributes = core.reader.attributes(request, inode(ino)).await;
            core.until_grown(inode(ino)).await;
            attributes
        };
        let work = async move |admission: Admission| {
            if let Some(mut invalidation) = invalidation {
                let _ = invalidation.changed().await;
            }
            if must_notify {
                kernel.invalidate_pages(inode(ino)).await;
            }
            kernel.until_usable(pid, inode(ino)).await;
            let attributes = query(&admission, &kernel.moved.calls, attributes);
            let Some(guard) = guard else {
                let attributes = attributes.await?;
                kernel.truncations.until_applied(inode(ino), End::InAttributes(attributes.size)).await;
                if !reads {
                    kernel.extensions.until_applied_by_others(inode(ino), pid).await;
                }
                return Ok(attributes);
            };
            let answer = bounded_for_unmount(pid, "attributes of the mount point", attributes).await;
            // `umount` normally sends a STATFS after this request, and the client stores its pending changes when that
            // STATFS arrives. If this request fails, `umount` sends no STATFS, so the client must store the changes
            // now.
            if answer.is_err() && guard.applies(&admission.current(), pid) {
                Box::pin(guard.store(&admission.current(), pid)).await?;
            }
            answer
        };
        let respond = move |result: Result<Attributes, Errno>| {
            match result {
                Ok(attributes) if reads => {
                    let (since, core) = (Instant::now(), ttls.core());
                    let ttl = core.cache.ttl_before_read(&attributes);
                    match core.cache.pages().answer_drops_pages(attributes.inode) {
                        true => reply.send(Duration::ZERO, &as_if_modified(attributes)),
                        false => reply.send(ttls.kernel.attribute_ttl(attributes.inode, ttl, since), &attributes),
                    }
                }
                Ok(attributes) => reply.send(ttls.attributes(&attributes), &attributes),
                Err(errno) => reply.refuse(errno),
            }
            drop((in_progress, size_request));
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
