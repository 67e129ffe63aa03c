//! Counts the waits for the kernel that a time limit has ended. `docs/design/kernel-limits.md` states what follows from
//! each of them.

use cairn_proto::ids::InodeId;
use cairn_runtime::telemetry::metric_names::MOUNT_KERNEL_TIMEOUTS;

/// What the client has waited for.
#[derive(Clone, Copy, Debug)]
pub enum KernelWait {
    /// The kernel drops the pages of a file whose lease ends, or whose pages are overdue.
    Pages,
    /// The kernel drops the pages that a write has bypassed.
    WrittenPages,
    /// The kernel reports the closed files that hold locks.
    Releases,
    /// A thread applies the response to its lookup.
    Lookup,
    /// A call that has a directory's lock gets its response, so that the kernel can invalidate entries there.
    Directory,
    /// The kernel shows that it has taken the size of a file.
    Size,
    /// A call of the client through its own mount returns.
    OwnCall,
    /// A caller goes to sleep, so that /proc shows its system call.
    Caller,
}

impl KernelWait {
    /// Records that the time limit has expired.
    pub fn timed_out(self, inode: Option<InodeId>) {
        let wait = match self {
            Self::Pages => "pages",
            Self::WrittenPages => "written_pages",
            Self::Releases => "releases",
            Self::Lookup => "lookup",
            Self::Directory => "directory",
            Self::Size => "size",
            Self::OwnCall => "own_call",
            Self::Caller => "caller",
        };
        tracing::debug!(wait, inode = inode.map(|inode| inode.0), "stopped waiting for the kernel");
        metrics::counter!(MOUNT_KERNEL_TIMEOUTS, "wait" => wait).increment(1);
    }
}
