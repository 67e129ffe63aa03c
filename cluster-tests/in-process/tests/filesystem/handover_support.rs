//! What the tests of planned handovers and of crashes share: a kernel that records invalidations, and short calls.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, Mount, caller, create, impatient, mount_as, name, read_only, sync, write};
use async_trait::async_trait;
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::directories::ListedEntry;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::filesystem::writes::Buffering;
use cairn_client::handover::Journal;
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::{Access, SnapshotTree};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};

pub(super) const REQUEST: RequestId = RequestId(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn memory_file() -> File {
    memfd_create("journal", MemfdFlags::CLOEXEC).expect("a file in memory").into()
}

pub(super) fn journal(file: &File) -> Arc<Journal> {
    Journal::new(file.try_clone().expect("a descriptor")).expect("a journal")
}

/// A kernel that records whose pages and access control lists it has dropped.
#[derive(Default)]
pub(super) struct RecordingKernel {
    pub(super) pages: Mutex<Vec<InodeId>>,
    pub(super) acls: Mutex<Vec<InodeId>>,
    /// The offset and the length of each range of pages.
    pub(super) ranges: Mutex<Vec<(u64, u64)>>,
    /// While this is locked, invalidations of pages wait, as they do for a request that the client has not read.
    pub(super) locked_page: tokio::sync::Mutex<()>,
}

#[async_trait]
impl KernelCaches for RecordingKernel {
    async fn invalidate_attributes(&self, inode: InodeId) {
        self.invalidate_acls(inode);
    }

    fn invalidate_acls(&self, inode: InodeId) {
        self.acls.lock().push(inode);
    }

    async fn invalidate_names(&self, _directory: InodeId) {}

    async fn invalidate_pages(&self, inode: InodeId) {
        self.pages.lock().push(inode);
        drop(self.locked_page.lock().await);
    }

    async fn invalidate_range(&self, _inode: InodeId, offset: u64, length: u64) -> bool {
        self.ranges.lock().push((offset, length));
        drop(self.locked_page.lock().await);
        true
    }

    async fn begin_to_invalidate_pages(&self, _inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
        if self.locked_page.try_lock().is_ok() {
            gone();
        }
    }

    async fn knows(&self, _inode: InodeId) -> bool {
        true
    }

    fn expected_directory(&self, _parent: InodeId, _name: &Name) -> Option<InodeId> {
        None
    }
}

/// Returns a mount that stores buffered changes only when it must.
pub(super) async fn lazy_mount(cluster: &Arc<MemoryCluster>) -> Mount {
    mount_as(cluster, MountSettings { flush_interval: 3600 * SECOND, ..impatient(true) }).await
}

/// Creates a file with synced contents, and keeps it open for writing.
pub(super) async fn stored(filesystem: &Arc<Filesystem>, text: &str, data: &[u8]) -> (InodeId, u64) {
    let (inode, handle) = create(filesystem, text).await;
    write(filesystem, handle, 0, data).await;
    sync(filesystem, handle).await.expect("fsync");
    (inode, handle)
}

pub(super) async fn open(filesystem: &Filesystem, inode: InodeId) -> u64 {
    filesystem.handles.open(caller(), inode, read_only()).await.expect("open")
}

pub(super) fn is_stale<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Fs(FsError::Stale)))
}

/// Returns a process's request for a write lock on ten bytes.
pub(super) fn lock(inode: InodeId, process: u64, start: u64) -> LockRequest {
    let owner = LockOwner { kind: LockKind::Posix, id: process };
    LockRequest { inode, owner, range: LockRange { start, end: start + 9 }, write: true, pid: 1 }
}

/// Returns the writeback of a page that was changed through a memory mapping.
pub(super) fn mapped_write(inode: InodeId, handle: u64) -> KernelWrite {
    let (past_pages, append, direct, synchronous) = (false, false, false, false);
    KernelWrite { inode, handle, offset: 0, past_pages, stores_mapping: true, append, direct, synchronous }
}

/// Performs a WRITE that has to wait.
pub(super) async fn slow_write(filesystem: &Filesystem, write: KernelWrite, data: Bytes) -> Result<u32, ClientError> {
    if !write.stores_mapping {
        return filesystem.kernel_writes.write(caller(), write, data, None).await;
    }
    let mut returned = filesystem.kernel_writes.receive(write, data);
    filesystem.kernel_writes.store(caller(), &mut returned).await.expect("an outcome")
}

/// Performs a WRITE as the adapter does.
pub(super) async fn kernel_write(filesystem: &Filesystem, write: KernelWrite, data: &[u8]) -> Result<u32, ClientError> {
    match filesystem.kernel_writes.try_write(caller(), &write, data, None) {
        Buffering::Done => Ok(data.len() as u32),
        Buffering::MustWait => slow_write(filesystem, write, Bytes::copy_from_slice(data)).await,
    }
}

/// Reads at most `most` names after `offset`, and advances `offset`.
pub(super) async fn list(filesystem: &Filesystem, handle: u64, offset: &mut u64, most: usize) -> Vec<String> {
    let mut names = Vec::new();
    loop {
        let after = *offset;
        let take = |entry: &ListedEntry<'_>| {
            let fits = names.len() < most;
            if fits {
                names.push(String::from_utf8_lossy(entry.name).into_owned());
                *offset = entry.cookie;
            }
            fits
        };
        filesystem.directories.list(caller(), handle, after, false, take).await.expect("readdir");
        if *offset == after {
            return names;
        }
    }
}

/// Returns the kernel's number for a path below `/.snapshots`. The kernel keeps a reference to it.
pub(super) async fn in_snapshots(
    filesystem: &Filesystem,
    tree: &SnapshotTree,
    path: &str,
) -> Result<InodeId, ClientError> {
    let reader = filesystem.snapshots();
    let mut node = SnapshotTree::snapshots_directory(reader, REQUEST, InodeId::ROOT).await?.expect("snapshots");
    for part in path.split('/') {
        node = tree.lookup(reader, REQUEST, node.attributes.inode, name(part)).await?;
    }
    node.count_lookup();
    Ok(node.attributes.inode)
}

/// What a kernel has of the snapshot `first`, in which `file` contains "first".
pub(super) struct SnapshotUse {
    pub(super) top: InodeId,
    pub(super) file: InodeId,
    pub(super) handles: [u64; 2],
}

impl SnapshotUse {
    /// Creates the snapshots `first` and `second`, and opens the top directory and a file of the first.
    pub(super) async fn begin(cluster: &MemoryCluster, filesystem: &Arc<Filesystem>, tree: &SnapshotTree) -> Self {
        for text in ["first", "second"] {
            stored(filesystem, "file", text.as_bytes()).await;
            cluster.create_snapshot("/", text).await;
        }
        let top = in_snapshots(filesystem, tree, "first").await.expect("lookup");
        let file = in_snapshots(filesystem, tree, "first/file").await.expect("lookup");
        let open = tree.open(filesystem.snapshots(), REQUEST, file, Access::Read).await.expect("open");
        Self { top, file, handles: [open, tree.open_directory(top).expect("opendir")] }
    }

    /// Checks that the numbers and handles have kept their meaning in a successor.
    pub(super) async fn check(&self, filesystem: &Filesystem, tree: &SnapshotTree) {
        let (reader, [file, directory]) = (filesystem.snapshots(), self.handles);
        assert_eq!(tree.file(file).expect("a handle").read(reader, REQUEST, 0, 99).await.expect("read"), b"first");
        assert_eq!(tree.node(reader, REQUEST, self.file).await.expect("getattr").attributes.size, 5);
        let mut inodes = Vec::new();
        let listed = tree.list(reader, REQUEST, directory, 0, |entry| {
            inodes.push(entry.inode);
            true
        });
        listed.await.expect("readdir");
        assert!(inodes.contains(&self.top) && inodes.contains(&self.file), "{inodes:?}");
        let again = tree.open_directory(self.top).expect("opendir");
        assert!(!self.handles.contains(&again), "no number is assigned twice");
        tree.release(again);
    }
}
