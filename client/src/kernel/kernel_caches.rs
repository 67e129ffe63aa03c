//! The interface through which the `Filesystem` invalidates the kernel's caches when a lease ends. The FUSE adapter
//! implements this interface. A client that runs without a kernel uses [`NoKernel`].

use std::collections::BTreeSet;

use async_trait::async_trait;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use tokio::time::Instant;

/// The caches of the kernel. Once an invalidation has returned, the kernel no longer uses any reply that the client
/// sent before the invalidation began. This includes replies that were still in flight. An invalidation may wait for
/// kernel locks, so the client starts invalidations only from tasks that no request is waiting for. While the pages of
/// a file are being invalidated, the client continues to accept writes and serve reads of that file.
#[async_trait]
pub trait KernelCaches: Send + Sync + 'static {
    /// Reports that another client uses an inode, even if nothing has to be invalidated.
    fn recalled(&self, _inode: InodeId) {}
    /// Invalidates the attributes and access control lists (ACLs) of an inode. This call never waits for a request or
    /// for an invalidation of pages.
    async fn invalidate_attributes(&self, inode: InodeId);
    /// Invalidates the ACLs of an inode, and possibly its attributes. This call never needs to wait, for two reasons. A
    /// reply that contains an ACL never adds a new inode to the kernel's cache. The kernel also does not cache an ACL
    /// whose reply was in flight during the invalidation.
    fn invalidate_acls(&self, inode: InodeId);
    /// Invalidates the positive and negative entries of a directory.
    async fn invalidate_names(&self, directory: InodeId);
    /// Like [`Self::invalidate_names`], but the entries with other names may stay. The directory's attributes may too.
    async fn invalidate_entries(&self, directory: InodeId, _names: &[Name]) {
        self.invalidate_names(directory).await;
    }
    /// Invalidates the attributes and pages of a file. Before this returns, the kernel writes back the pages that an
    /// application has modified through a memory mapping. The call waits for locked pages, so it may never return.
    async fn invalidate_pages(&self, inode: InodeId);
    /// Like [`Self::invalidate_pages`], but does nothing if the invalidation cannot start before `latest_start`. Returns
    /// whether the pages were dropped. The default suits an implementation that starts every invalidation immediately.
    async fn invalidate_pages_unless_late(&self, inode: InodeId, _latest_start: Instant) -> bool {
        self.invalidate_pages(inode).await;
        true
    }
    /// Like [`Self::invalidate_pages`], but only for the pages in a byte range. A length of 0 extends to the end of the
    /// file. Returns whether the invalidation succeeded.
    async fn invalidate_range(&self, inode: InodeId, offset: u64, length: u64) -> bool;
    /// Starts to invalidate all pages of a file, after a WRITE has been executed and just before its reply is sent. The
    /// invalidation cannot finish yet, because the kernel keeps the pages of that WRITE locked until the reply. This
    /// call returns as soon as the invalidation is waiting only for locked pages. From that point on, the invalidation
    /// can no longer make the kernel discard the reply to a new request. `gone` is called when the pages have been
    /// dropped. An implementation may also do nothing.
    async fn begin_to_invalidate_pages(&self, inode: InodeId, gone: Box<dyn FnOnce() + Send>);
    /// Returns whether the inode is currently in the kernel's cache, in which case the kernel may also have cached
    /// pages of the inode.
    async fn knows(&self, inode: InodeId) -> bool;
    /// Returns the directory that a name refers to in the kernel's dentry cache. Returns `None` if the client has no
    /// record of that dentry.
    fn expected_directory(&self, parent: InodeId, name: &Name) -> Option<InodeId>;
    /// Waits until the client has received the release of every listed handle that was closed before this call. Waiting
    /// is necessary only with a real kernel, which can report a release after `close` has returned.
    async fn await_releases(&self, _handles: &[u64]) {}
    /// Waits until the client has handled the writebacks of all mappings that were removed before this call. Waiting is
    /// necessary only with a kernel that ends a writeback before the client has received it.
    async fn await_writebacks(&self) {}
    /// Returns whether applications use the file system through a kernel, so that a loss can stop their users.
    fn has_applications(&self) -> bool {
        true
    }
    /// Returns the processes that have these files open, as far as they can be found.
    async fn openers(&self, _inodes: BTreeSet<InodeId>) -> Vec<Opener> {
        Vec::new()
    }
}

/// A process that has a file open.
#[derive(Clone, Debug)]
pub struct Opener {
    /// The file.
    pub inode: InodeId,
    /// The process ID.
    pub pid: u32,
    /// The real, effective, saved and file system user IDs of the process.
    pub users: Vec<u32>,
    /// The name of its command.
    pub command: String,
    /// The path from the mount point by which the process has opened the file.
    pub path: Option<Vec<u8>>,
}

/// The implementation for a client without a kernel, which has nothing to invalidate.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoKernel;

#[async_trait]
impl KernelCaches for NoKernel {
    fn has_applications(&self) -> bool {
        false
    }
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
