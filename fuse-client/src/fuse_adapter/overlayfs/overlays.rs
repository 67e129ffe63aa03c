//! Keeps the attributes right that overlayfs copies from the inodes of its layers.
//!
//! overlayfs copies the size, the mode and the owner from the kernel's inode without asking whether they are still
//! valid. It does so when it first finds a file, and after each change. It then checks permissions, runs setuid programs
//! and ends `copy_file_range` by its copy. Invalidating the attributes is therefore not enough: the kernel must have
//! fetched them again by then. See `docs/design/kernel-cache.md`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::snapshots::is_tagged;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NodeKind;

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::kernel::Kernel;
use crate::fuse_adapter::callers::caller_task::CallerTask;

/// Whether the mount has ever held the upper layer of an overlay. The client does not learn when an overlay ends.
#[derive(Default)]
pub(crate) struct UpperLayers {
    exist: AtomicBool,
    /// The memory file of the mount's threads. Linux has no thread 0, so the first byte is free for this record.
    file: Option<File>,
}

impl UpperLayers {
    /// Returns the record in a file that outlives this process.
    pub(crate) fn kept_in(file: File) -> io::Result<Self> {
        let mut first = [0];
        let exist = file.read_at(&mut first, 0)? == 1 && first == [1];
        Ok(Self { exist: exist.into(), file: Some(file) })
    }

    pub(crate) fn exist(&self) -> bool {
        self.exist.load(Ordering::Relaxed)
    }

    /// Examines an extended attribute that is being set, and returns whether it announces an upper layer. While
    /// overlayfs is being mounted, it tests the work directory with a value that it never uses otherwise.
    pub(crate) fn notice(&self, name: &[u8], value: &[u8]) -> bool {
        let is_test = matches!(name, b"trusted.overlay.opaque" | b"user.overlay.opaque") && value == b"0";
        if is_test {
            self.exist.store(true, Ordering::Relaxed);
            if let Some(Err(error)) = self.file.as_ref().map(|file| file.write_all_at(&[1], 0)) {
                tracing::warn!(%error, "cannot tell a later client that the mount holds a layer of overlayfs");
            }
        }
        is_test
    }
}

impl FuseAdapter {
    /// Returns what must precede the response to a STATFS. While overlayfs is being mounted, it sends one for the top of
    /// each layer. Without cached entries, its first lookup of each file then brings the current attributes.
    pub(crate) fn prepare_layer(&self, task: CallerTask, top: InodeId) -> impl Future<Output = ()> + Send + use<> {
        let kernel = self.kernel.clone();
        async move {
            if task.system_call().await.is_some_and(|line| is_mount_call(&line)) && !is_tagged(top) {
                kernel.invalidate_all_names().await;
                kernel.renew_attributes(top).await;
            }
        }
    }
}

fn is_mount_call(line: &str) -> bool {
    let number = line.split_ascii_whitespace().next().and_then(|word| word.parse().ok());
    matches!(number, Some(libc::SYS_mount | libc::SYS_fsconfig))
}

/// Runs a change of an access ACL. Its response has no attributes, so the kernel is made to fetch a new mode first. If
/// that is impossible in an upper layer and the mode says everything, the result is `NotSupported`. Applications then
/// set the same mode with chmod(2), as on a file system without ACLs.
pub(crate) async fn change_acl(
    (filesystem, kernel, has_upper_layers): (&Filesystem, &Kernel, bool),
    (request, inode): (RequestId, InodeId),
    change: impl Future<Output = Result<(), ClientError>>,
) -> Result<(), ClientError> {
    let before = filesystem.reader.attributes(request, inode).await?;
    change.await?;
    // fuse-overlayfs does not announce itself. It reads the cached mode of a directory, but not that of a file.
    if !has_upper_layers && before.kind != NodeKind::Directory {
        return Ok(());
    }
    let after = filesystem.reader.attributes(request, inode).await?;
    let is_current = after.mode == before.mode || kernel.renew_attributes(inode).await;
    if is_current || !has_upper_layers || after.xattrs.access_acl { Ok(()) } else { Err(FsError::NotSupported.into()) }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{MemfdFlags, memfd_create};

    use super::*;

    #[test]
    fn only_the_test_of_a_work_directory_counts_and_a_successor_knows_of_it() {
        let file = File::from(memfd_create("threads", MemfdFlags::CLOEXEC).unwrap());
        let open = || UpperLayers::kept_in(file.try_clone().unwrap()).unwrap();
        let first = open();
        assert!(!first.notice(b"trusted.overlay.opaque", b"y") && !first.notice(b"user.opaque", b"0"));
        file.write_all_at(&[1; 8], 8).unwrap();
        assert!(!first.exist() && !open().exist());
        assert!(first.notice(b"user.overlay.opaque", b"0") && first.exist() && open().exist());
    }
}
