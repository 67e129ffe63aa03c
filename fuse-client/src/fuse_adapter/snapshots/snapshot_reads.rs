//! Handles the requests that read the attributes and the data of inodes in snapshots and in the trash.

use std::ffi::OsStr;

use cairn_client::lifecycle::request::Admission;
use cairn_client::snapshots::Access;
use cairn_proto::ids::InodeId;
use fuser::{
    Errno, FileHandle, FopenFlags, INodeNo, LockType, OpenFlags, ReplyData, ReplyEmpty, ReplyLseek, ReplyOpen,
    ReplyXattr, Whence,
};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::convert::{bytes, open_options};
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::handlers::attributes::AttributesReply;
use crate::fuse_adapter::locking::background_requests::Background;
use crate::fuse_adapter::replies::{reply_data, reply_offset, reply_xattr};

/// The kernel adds this flag (`__FMODE_EXEC`) when it opens a file to execute it.
const OPENED_TO_EXECUTE: i32 = 0x20;

/// The extended attributes by which overlayfs and fuse-overlayfs examine a directory that they have found in a layer.
/// They reveal an overlay even if the client cannot see the stack of its caller.
const OVERLAY_XATTRS: [&str; 5] = [
    "trusted.overlay.opaque",
    "trusted.overlay.origin",
    "user.overlay.opaque",
    "user.overlay.origin",
    "user.fuseoverlayfs.opaque",
];

/// Handles SETLK without the cluster. Shared locks always succeed, because no exclusive lock is ever granted. Only
/// flock(2) can request an exclusive lock on a file that is not open for writing.
pub(crate) fn lock_in_snapshot(kind: LockType, reply: ReplyEmpty) {
    match kind {
        LockType::Read | LockType::Unlock => reply.ok(),
        LockType::Write => reply.error(Errno::ENOLCK),
    }
}

impl FuseAdapter {
    pub(crate) fn snapshot_attributes<R: AttributesReply>(&self, call: Call, ino: INodeNo, reply: R) {
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        let work = async move |core: Core| tree.node(core.snapshots(), request, InodeId(ino.0)).await;
        self.perform(call, work, |result| match result {
            Ok(node) => reply.send(node.ttl(), &node.attributes),
            Err(errno) => reply.refuse(errno),
        });
    }

    pub(crate) fn read_snapshot_link(&self, call: Call, ino: INodeNo, reply: ReplyData) {
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        let work = async move |core: Core| tree.read_link(core.snapshots(), request, InodeId(ino.0)).await;
        self.perform(call, work, |result| reply_data(reply, result));
    }

    pub(crate) fn snapshot_xattr(&self, call: Call, ino: INodeNo, key: &OsStr, size: u32, reply: ReplyXattr) {
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        if OVERLAY_XATTRS.iter().any(|name| key == *name) {
            tree.hide_trash(InodeId(ino.0));
        }
        let key = bytes(key);
        let work = async move |core: Core| tree.xattr(core.snapshots(), request, InodeId(ino.0), key).await;
        self.perform(call, work, move |result| reply_xattr(reply, size, result));
    }

    pub(crate) fn snapshot_xattr_names(&self, mut call: Call, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let (tree, caller) = (self.snapshots.clone(), self.identify(&mut call));
        let work = async move |core: Core| {
            tree.xattr_names(core.snapshots(), caller.request, InodeId(ino.0), caller.uid == 0).await
        };
        self.perform(call, work, move |result| reply_xattr(reply, size, result));
    }

    pub(crate) fn open_snapshot_file(&self, call: Call, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let access = match open_options(flags) {
            options if options.write || options.truncate => Access::Write,
            _ if flags.0 & OPENED_TO_EXECUTE != 0 => Access::Execute,
            _ => Access::Read,
        };
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        let (opened, closing) = (tree.clone(), tree.clone());
        let attempt = move |core: Core| {
            let tree = tree.clone();
            async move { tree.open(core.snapshots(), request, InodeId(ino.0), access).await }
        };
        let work = move |admission: Admission| async move { admission.repeat(attempt).await };
        // In a snapshot, the pages stay valid, because the inode number refers to the same bytes as long as the kernel
        // has the inode.
        let reply = move |result| match result {
            Ok(handle) if opened.file(handle).is_ok_and(|file| file.is_in_trash()) => {
                reply.opened(FileHandle(handle), FopenFlags::empty());
            }
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::FOPEN_KEEP_CACHE),
            Err(errno) => reply.error(errno),
        };
        self.run(call, work, reply, move |handle| closing.release(handle));
    }

    pub(crate) fn read_snapshot_file(&self, mut call: Call, fh: FileHandle, offset: u64, size: u32, reply: ReplyData) {
        let rest = || self.snapshots.file(fh.0).map_or(0, |file| file.size().saturating_sub(offset));
        let (_, settle) = self.limit_read(&mut call, (fh, None), size, &rest);
        let (file, request) = (self.snapshots.file(fh.0), call.caller.request);
        let work = move |core: Core| {
            let file = file.clone();
            async move { file?.read(core.snapshots(), request, offset, size).await }
        };
        // These reads also count toward the kernel's limit of background requests, which can delay a RELEASE.
        let (pending, measured) =
            (self.kernel.releases.begin(Background::Read { handle: fh.0 }), std::mem::take(&mut call.measured));
        self.query(call, work, move |result| {
            let length = result.as_ref().map_or(0, Vec::len);
            measured.transferred(length, 0);
            settle(length);
            reply_data(reply, result);
            drop(pending);
        });
    }

    pub(crate) fn seek_in_snapshot_file(
        &self,
        call: Call,
        fh: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let (file, request) = (self.snapshots.file(fh.0), call.caller.request);
        let work = async move |core: Core| file?.seek(core.snapshots(), request, offset, whence == Whence::Data).await;
        self.perform(call, work, |result| reply_offset(reply, result));
    }

    pub(crate) fn release_in_snapshot(&self, fh: FileHandle, reply: ReplyEmpty) {
        self.snapshots.release(fh.0);
        reply.ok();
    }
}
