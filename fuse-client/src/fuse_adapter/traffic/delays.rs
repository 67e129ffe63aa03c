//! Charges the kernel's requests to the mount's rate limits. A request that exceeds one gets a delay, which
//! [`FuseAdapter::run`] awaits before it starts the work and its timeout.

use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_proto::ids::InodeId;
use fuser::FileHandle;
use futures::FutureExt;

use super::rate_limits::{Limit, Resource, Waiter};
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::dispatch::Call;
use crate::fuse_adapter::handover::adoption::is_change;

impl FuseAdapter {
    /// Charges a request if it is a change other than a write.
    pub(crate) fn limit_operation(&self, call: &mut Call, inode: InodeId) {
        if self.kernel.limits.is_some() && is_change(call.operation) {
            // The kernel writes no page back during a truncation.
            self.charge(call, Limit::Operations, 1, &[Resource::Pages(inode)]);
        }
    }

    /// Charges a READ, which may fill the pages of a live file. Returns whether it is delayed, and a function that takes
    /// the length of the result. `rest` returns the number of bytes up to the known end of the file, at which the kernel
    /// does not cut a direct read.
    pub(crate) fn limit_read(
        &self,
        call: &mut Call,
        (handle, pages): (FileHandle, Option<InodeId>),
        size: u32,
        rest: &dyn Fn() -> u64,
    ) -> (bool, impl FnOnce(usize) + Send + use<>) {
        let blocks = pages.map(|inode| [Resource::Pages(inode), Resource::Handle(handle.0)]);
        let limits = self.kernel.limits.clone();
        let size = if limits.is_some() { rest().min(u64::from(size)) as u32 } else { size };
        let settle = move |length: usize| {
            if let Some(bucket) = limits.as_ref().and_then(|limits| limits.bucket(Limit::Read)) {
                bucket.refund(size.saturating_sub(length as u32));
                bucket.overdraw((length as u32).saturating_sub(size));
            }
        };
        (self.charge(call, Limit::Read, size, blocks.as_slice().as_flattened()), settle)
    }

    /// Charges a WRITE, and returns whether it is delayed. The writeback of a mapping never is, because recalls, unlocks
    /// and the kernel's memory reclaim wait for it.
    pub(crate) fn limit_write(&self, call: &mut Call, write: &KernelWrite, size: u32) -> bool {
        let Some(bucket) = self.kernel.limits.as_ref().and_then(|limits| limits.bucket(Limit::Write)) else {
            return false;
        };
        if write.stores_mapping {
            bucket.overdraw(size);
            return false;
        }
        let blocks = (!write.past_pages).then_some(Resource::Pages(write.inode));
        self.charge(call, Limit::Write, size, blocks.as_slice())
    }

    fn charge(&self, call: &mut Call, limit: Limit, amount: u32, blocks: &[Resource]) -> bool {
        let Some(limits) = &self.kernel.limits else { return false };
        let is_delayed = limits.bucket(limit).is_some_and(|bucket| !bucket.try_take(amount));
        if is_delayed {
            let waiter = Waiter { unique: call.unique, task: call.task(), blocks: blocks.to_vec() };
            call.delay = Some(limits.clone().wait(limit, amount, waiter).boxed());
        }
        is_delayed
    }
}
