//! What the core needs of the kernel when a lease goes: that it forgets. The adapter implements it; a
//! mount without a kernel has [`NoKernel`].

use async_trait::async_trait;
use cairn_common::ids::InodeId;
use cairn_common::name::Name;

/// The caches of the kernel. An invalidation returns when the kernel uses nothing any more that the mount has
/// answered before the call, also if that answer was still on its way. It may wait for the kernel's locks, so the
/// core calls it from tasks that no request waits for. While pages are invalidated, the core goes on taking in
/// writes and answering reads of that file.
#[async_trait]
pub trait KernelCaches: Send + Sync + 'static {
    /// Attributes and access control lists of an inode.
    async fn invalidate_attributes(&self, inode: InodeId);
    /// Access control lists of an inode. Nothing waits: an answer with a list never brings an inode that the
    /// kernel does not know, and one that is on its way is not cached. Attributes may be invalidated, too.
    fn invalidate_acls(&self, inode: InodeId);
    /// Names in a directory, present and absent.
    async fn invalidate_names(&self, directory: InodeId);
    /// Attributes and pages of a file. Pages that a program has changed through a mapping come as
    /// writes before it returns.
    async fn invalidate_pages(&self, inode: InodeId);
    /// The same for pages that hold these bytes; a length of 0 goes to the end. Answers whether that was done.
    async fn invalidate_range(&self, inode: InodeId, offset: u64, length: u64) -> bool;
    /// The same for all pages, beside a WRITE that was carried out and is to be answered next: the kernel holds its
    /// pages until then. Returns when only pages are waited for any more, so that the kernel discards no answer to what
    /// it requests from here on. `gone` is called when they went; it may be that nothing is done.
    async fn begin_to_invalidate_pages(&self, inode: InodeId, gone: Box<dyn FnOnce() + Send>);
    /// Whether the kernel has the inode still or again, and perhaps pages of it.
    async fn knows(&self, inode: InodeId) -> bool;
    /// The expected dentry: the directory that the kernel takes a name for, as far as that is remembered.
    fn expected_directory(&self, parent: InodeId, name: &Name) -> Option<InodeId>;
    /// Returns when the core has been told of each of these open files that was closed before the call. Only a real
    /// kernel reports that after `close` has returned.
    async fn await_releases(&self, _handles: &[u64]) {}
}

/// No kernel: nothing to forget.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoKernel;

#[async_trait]
impl KernelCaches for NoKernel {
    async fn invalidate_attributes(&self, _inode: InodeId) {}
    fn invalidate_acls(&self, _inode: InodeId) {}
    async fn invalidate_names(&self, _directory: InodeId) {}
    async fn invalidate_pages(&self, _inode: InodeId) {}
    async fn invalidate_range(&self, _inode: InodeId, _offset: u64, _length: u64) -> bool {
        true
    }
    async fn begin_to_invalidate_pages(&self, _inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
        gone();
    }
    async fn knows(&self, _inode: InodeId) -> bool {
        false
    }
    fn expected_directory(&self, _parent: InodeId, _name: &Name) -> Option<InodeId> {
        None
    }
}
