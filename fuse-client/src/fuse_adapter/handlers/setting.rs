//! Handles SETATTR. The kernel applies its response, and that to LINK, even if it has newer attributes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cairn_client::filesystem::Caller;
use cairn_client::lifecycle::serving::Serving;
use cairn_proto::clock::Timestamp;
use cairn_proto::grant_rules::need_to_change;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes};
use fuser::{INodeNo, ReplyAttr};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::kernel::Kernel;
use crate::fuse_adapter::caches::sizes::{Effect, Seen, Size, Turn};
use crate::fuse_adapter::callers::caller_groups::groups_of;
use crate::fuse_adapter::callers::caller_ids::process_of;
use crate::fuse_adapter::convert::{file_attr, inode};
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::overlayfs::copy_up::Privileges;
use crate::fuse_adapter::replies::refusal_of;

/// The maximum amount by which `as_if_modified` shifts a modification time, in nanoseconds.
const MOVED_AT_MOST: u32 = 1_000_000;

/// Returns the attributes with a slightly shifted modification time. The kernel drops the file's pages when it next gets
/// the true time (FUSE_AUTO_INVAL_DATA). Applications see the shifted time only with AT_STATX_DONT_SYNC.
fn as_if_modified(attributes: Attributes) -> Attributes {
    static MOVED: AtomicU32 = AtomicU32::new(0);
    let moved = MOVED.fetch_add(1, Ordering::Relaxed) % MOVED_AT_MOST + 1;
    let nanos = (attributes.mtime.nanos + moved) % 1_000_000_000;
    Attributes { mtime: Timestamp { nanos, ..attributes.mtime }, ..attributes }
}

/// A request in progress.
#[derive(Clone)]
pub(super) struct Setting {
    kernel: Arc<Kernel>,
    serving: Arc<Serving>,
    truncation: Option<Arc<Turn>>,
}

/// The attributes for the response, with its turn if the file is open or being truncated.
pub(super) struct Set(Attributes, Option<Arc<Turn>>);

impl Setting {
    /// Waits until the response may be sent. Unless it truncates, it gets a size that does not raise the kernel's.
    pub(super) async fn take_turn(self, file: Attributes) -> Set {
        let size = self.kernel.sizes.get(file.inode).filter(|_| self.truncation.is_none());
        let Some(settler) = size.and_then(|size| self.kernel.settler(size, file, self.serving)) else {
            return Set(file, self.truncation);
        };
        let (turn, size) = Box::pin(settler.turn_to_set()).await;
        Set(Attributes { size, ..file }, Some(Arc::new(turn)))
    }
}

impl Set {
    /// Records the response to a thread, and returns its attributes.
    pub(super) fn answer(self, thread: u32) -> Attributes {
        self.1.iter().for_each(|turn| turn.answer(Effect::Sets(Seen::of(&self.0)), thread));
        self.0
    }
}

impl FuseAdapter {
    /// Handles SETATTR. In `asked`, `clear_suid_sgid` is the kernel's flag `kill_suid_gid`. Linux names no handle
    /// for the truncation of `open`.
    pub(crate) fn change_attributes(
        &self,
        mut call: Call,
        (ino, has_handle): (INodeNo, bool),
        asked: AttributeChanges,
        reply: ReplyAttr,
    ) {
        // overlayfs makes its changes as the user who has mounted it, so the kernel's flag may not describe the caller.
        let (may_be_overlay, task) = (self.upper_layers.exist(), call.task());
        let caller = if may_be_overlay { process_of(task) } else { self.identify(&mut call) };
        call.caller = caller;
        let kill_suid_gid =
            asked.clear_suid_sgid || (may_be_overlay && asked.size.is_some() && !caller.keeps_suid_sgid);
        let changes = AttributeChanges { clear_suid_sgid: kill_suid_gid, ..asked };
        // The kernel sends a SETATTR without any changes to request that the setuid and setgid bits be cleared. It does
        // so for fallocate, for copy_file_range, and for a chown that keeps the same IDs.
        let changes = AttributeChanges { clear_suid_sgid: kill_suid_gid || changes == Default::default(), ..changes };
        // If the request sets a new size, `kill_suid_gid` means that the caller lacks CAP_FSETID. If the request sets a
        // new owner, the kernel always sets that flag, so the flag says nothing about the caller.
        let keeps_suid_sgid = !changes.clear_suid_sgid || (caller.keeps_suid_sgid && asked.size.is_none());
        let refusal = refusal_of(need_to_change(&changes));
        let changing = Arc::new(self.kernel.begin_change(inode(ino)));
        let (setting, thread) = (self.begin_setting(inode(ino), asked.size.is_some()), call.thread);
        let work = async move |core: Core| {
            let _changing = changing;
            if (AttributeChanges { clear_suid_sgid: false, ..asked }) == Default::default() {
                core.updates.check_clearing(caller, inode(ino)).await?;
            }
            let copied = Box::pin(Privileges::at_stake(&core, (caller, task), inode(ino), changes)).await?;
            if !keeps_suid_sgid {
                let unprivileged = Caller { keeps_suid_sgid, ..caller };
                Box::pin(core.updates.clear_setgid(unprivileged, inode(ino), groups_of(task)))
                    .await
                    .map_err(refusal)?;
            }
            let changed = match has_handle {
                true => core.updates.set_attributes(caller, inode(ino), changes).await,
                false => core.updates.set_by_name(caller, inode(ino), changes).await,
            };
            let mut changed = changed.map_err(refusal)?;
            if let Some(privileges) = copied {
                changed = Box::pin(privileges.restore(&core, caller, inode(ino))).await?;
            }
            // The kernel takes the time from this reply without dropping its pages. The next reply must still differ.
            let changed = if core.may_have_raced_pages(inode(ino)) { as_if_modified(changed) } else { changed };
            Ok(setting.take_turn(changed).await)
        };
        self.perform(call, work, move |result| match result {
            Ok(set) => reply.attr(&Duration::ZERO, &file_attr(&set.answer(thread))),
            Err(errno) => reply.error(errno),
        });
    }

    /// Records the arrival of a request whose response the kernel applies whatever it has learned meanwhile.
    pub(super) fn begin_setting(&self, inode: InodeId, truncates: bool) -> Setting {
        let sizes = &self.kernel.sizes;
        let size = if truncates { Some(sizes.get_or_unknown(inode, || None)) } else { sizes.get(inode) };
        size.iter().for_each(Size::locks);
        let truncation = size.filter(|_| truncates).map(|size| Arc::new(size.turn_now()));
        Setting { kernel: self.kernel.clone(), serving: self.serving.clone(), truncation }
    }
}
