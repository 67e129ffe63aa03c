//! Handles WRITE. The kind of a write decides what the kernel holds meanwhile, and what it does with the response.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::filesystem::writes::Buffering;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::handover::WatchedWrite;
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_client::lifecycle::request::Admission;
use cairn_client::lifecycle::serving::Serving;
use cairn_proto::ids::InodeId;
use fuser::{Errno, ReplyWrite, WriteFlags};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::attribute_changes::ChangeInProgress;
use crate::fuse_adapter::caches::kernel::Kernel;
use crate::fuse_adapter::caches::sizes::{Effect, Size, Turn, Writer};
use crate::fuse_adapter::callers::caller_groups::groups_of;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::handover::adoption::watch_write;
use crate::fuse_adapter::locking::background_requests::Background;
use crate::fuse_adapter::replies::reply_written;

/// How often a writeback that waits looks for a killed process. Each search reads the descriptors of all processes.
const OPENERS_INTERVAL: Duration = Duration::from_secs(10);

/// The kind of a write, with what lasts until it has been performed.
enum Kind {
    /// The writeback of a mapping. It belongs to no system call, and does not change the kernel's size.
    Mapping,
    /// Linux has copied the bytes into its pages. `former` is the size of the file before, if that is known.
    ThroughPages { size: Size, former: Option<u64>, _change: ChangeInProgress },
    /// The pages still have the old bytes, and Linux raises its size without regard to them.
    PastPages { size: Size, writer: Option<Writer>, _change: ChangeInProgress },
}

/// A write that has been performed, and what its response does to the kernel's size.
struct Written {
    bytes: u32,
    raise: Option<(Size, Effect, Option<Turn>)>,
}

/// A write past the pages that has been performed, and whose response has yet to get its turn.
struct Waiting {
    size: Size,
    _writer: Option<Writer>,
}

impl Kind {
    fn of(write: &KernelWrite, end: u64, kernel: &Kernel, core: &Filesystem) -> Self {
        if write.stores_mapping {
            return Self::Mapping;
        }
        let newest = || core.last_attributes(write.inode);
        let (size, _change) = (kernel.sizes.get_or_unknown(write.inode, newest), kernel.begin_change(write.inode));
        if write.past_pages {
            // Linux may send a write with O_DIRECT in the background, without the file's lock.
            let writer = (!write.direct).then(|| size.writes_past_pages(write.offset));
            return Self::PastPages { size, writer, _change };
        }
        size.writes_through_pages(&(write.offset..end));
        Self::ThroughPages { size, former: newest().map(|file| file.size), _change }
    }

    /// Ends the write. Fails if the response must wait for its turn.
    fn performed(
        self,
        core: &Filesystem,
        write: &KernelWrite,
        bytes: u32,
        is_buffered: bool,
    ) -> Result<Written, Waiting> {
        let end = write.offset + u64::from(bytes);
        let newest = || core.last_attributes(write.inode).map_or(end, |file| file.size);
        let raise = match self {
            Self::Mapping => None,
            Self::ThroughPages { size, former: Some(former), .. } if is_buffered => {
                Some((size, Effect::Extends { former, end }, None))
            }
            Self::ThroughPages { size, .. } => Some((size, raising(write, end), None)),
            Self::PastPages { size, writer, .. } => match size.try_turn(end, newest) {
                None => return Err(Waiting { size, _writer: writer }),
                turn => Some((size, raising(write, end), turn)),
            },
        };
        Ok(Written { bytes, raise })
    }
}

fn raising(write: &KernelWrite, end: u64) -> Effect {
    Effect::Raises { end, is_sure: !write.direct }
}

impl Waiting {
    async fn in_turn(self, write: KernelWrite, bytes: u32, (kernel, serving): (&Kernel, Arc<Serving>)) -> Written {
        let (end, size) = (write.offset + u64::from(bytes), self.size.clone());
        let file = serving.core().last_attributes(write.inode);
        let turn = match file.and_then(|file| kernel.settler(size.clone(), file, serving)) {
            Some(settler) => Some(Box::pin(settler.turn(end)).await),
            None => None,
        };
        Written { bytes, raise: Some((size, raising(&write, end), turn)) }
    }
}

impl Written {
    /// Records the response to a thread, and returns its count.
    fn answer(self, thread: u32) -> u32 {
        self.raise.iter().for_each(|(size, effect, _)| size.answers(*effect, thread));
        self.bytes
    }
}

/// Completes when a process that has this file open has a fatal signal. Linux lets it exit only after the writeback of
/// its mappings, for which it sends no interrupt.
async fn until_opener_is_killed(kernel: Arc<Kernel>, inode: InodeId) {
    loop {
        tokio::time::sleep(OPENERS_INTERVAL).await;
        let openers = kernel.openers(BTreeSet::from([inode])).await;
        if openers.iter().any(|opener| CallerTask::of(opener.pid).is_killed()) {
            return;
        }
    }
}

impl FuseAdapter {
    pub(crate) fn write(&self, mut call: Call, write: KernelWrite, flags: WriteFlags, data: &[u8], reply: ReplyWrite) {
        self.cpu_affinity.waits();
        // The writeback of a mapping is simply repeated after a crash, because it stores the current contents of its pages.
        let journal = self.journal.as_ref().filter(|_| !write.stores_mapping);
        let watched = journal.and_then(|journal| watch_write(journal, call.unique));
        if journal.is_some() && watched.is_none() {
            tracing::warn!(operation = "write", "the previous client died during this change; responding with EIO");
            return reply.error(Errno::EIO);
        }
        let (answered, measured, thread) = (watched.clone(), std::mem::take(&mut call.measured), call.thread);
        let reply = move |result: Result<Written, Errno>| {
            let result = result.map(|written| written.answer(thread));
            measured.transferred(0, result.unwrap_or(0) as usize);
            reply_written(reply, result);
            answered.iter().for_each(WatchedWrite::end);
        };
        // The kernel sets this flag if the caller lacks CAP_FSETID.
        let caller = Caller { keeps_suid_sgid: !flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID), ..call.caller };
        let (core, bytes) = (self.core(), data.len() as u32);
        let kind = Kind::of(&write, write.offset.saturating_add(bytes.into()), &self.kernel, &core);
        // If the write fits into the buffer, it is handled here without a handoff to the runtime.
        let is_delayed = self.limit_write(&mut call, &write, bytes) || !call.request.is_first();
        if !is_delayed
            && (write.stores_mapping || !core.updates.may_lose_setgid(caller, write.inode))
            && core.kernel_writes.try_write(caller, &write, data, watched.as_ref()) == Buffering::Done
        {
            let waiting = match kind.performed(&core, &write, bytes, true) {
                Ok(written) => {
                    call.served(true);
                    return reply(Ok(written));
                }
                Err(waiting) => waiting,
            };
            let (kernel, serving) = (self.kernel.clone(), self.serving.clone());
            let work = async move |_| Ok(waiting.in_turn(write, bytes, (&kernel, serving)).await);
            return self.run(call, work, reply, drop);
        }
        let data = Bytes::copy_from_slice(data);
        let mut delayed = if is_delayed { core.kernel_writes.delay_write(&write, &data) } else { None };
        let page_lock = (!write.past_pages).then(|| self.kernel.page_locks.begin(write.inode));
        if let Kind::Mapping = kind {
            let writeback = self.kernel.releases.begin(Background::Writeback(write.inode));
            let work = async move |admission: Admission| {
                let _pending = (page_lock, writeback);
                admission.write_back(caller, write, data).await
            };
            // The client keeps late pages, and later syncs wait for them. On a hard mount, the file's other users must
            // not get the error of a writeback that has ended early.
            let is_kept = core.settings().is_hard;
            if is_kept {
                call.killed = Some(Box::pin(until_opener_is_killed(self.kernel.clone(), write.inode)));
            }
            let reply = move |result: Result<u32, Errno>| {
                let result = if is_kept && result == Err(Errno::ETIMEDOUT) { Ok(bytes) } else { result };
                reply(result.map(|bytes| Written { bytes, raise: None }));
            };
            return self.run(call, work, reply, drop);
        }
        let (task, kernel, serving) = (call.task(), self.kernel.clone(), self.serving.clone());
        let work = move |admission: Admission| async move {
            let _pending = page_lock;
            let attempt = move |core: Core| {
                let (data, watched, delayed) = (data.clone(), watched.clone(), delayed.take());
                async move {
                    // The write records its bytes for READs before its first wait, so there is no gap between the two
                    // records.
                    let writing = core.kernel_writes.write(caller, write, data, watched.as_ref());
                    let written = futures::future::join(writing, async move { drop(delayed) }).await.0?;
                    core.updates.clear_setgid_after_change(caller, write.inode, groups_of(task)).await.map(|()| written)
                }
            };
            let abandon = |_: &ClientError| admission.current().kernel_writes.abandon(&write);
            let bytes = admission.repeat(attempt).await.inspect_err(abandon)?;
            Ok(match kind.performed(&admission.current(), &write, bytes, false) {
                Ok(written) => written,
                Err(waiting) => waiting.in_turn(write, bytes, (&kernel, serving)).await,
            })
        };
        self.run(call, work, reply, drop);
    }
}
