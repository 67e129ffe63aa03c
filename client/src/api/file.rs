//! Reads and writes open files.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::protocol::metadata::AllocateMode;
use cairn_proto::protocol::trash::TrashKey;

use super::{Call, Client, caller};
use crate::cluster::ClientError;
use crate::filesystem::{Caller, Filesystem};
use crate::open_files::FileHandle;

/// An open file, which stays readable after it has been replaced or removed. Dropping this value closes the file, and
/// buffered writes are then stored in the background.
pub struct OpenFile {
    pub(super) client: Client,
    pub(super) handle: u64,
    /// The inode of the file.
    pub inode: InodeId,
}

impl OpenFile {
    /// Reads `length` bytes, or fewer at the end of the file.
    pub fn read(&self, offset: u64, length: u32) -> Call<Vec<u8>> {
        let (handle, measured) = (self.handle, self.client.measure(Some(self.inode)));
        self.client.run_unmeasured("read", move |core, caller| async move {
            let read = core.reader.read(caller.request, &*core.handles.handle(handle)?, offset, length).await;
            read.inspect(|data| measured.transferred(data.len(), 0))
        })
    }

    /// Writes data, and returns the number of bytes that were written.
    pub fn write(&self, offset: u64, data: Bytes) -> Call<u32> {
        let (handle, measured) = (self.handle, self.client.measure(Some(self.inode)));
        self.client.run_unmeasured("write", move |core, caller| async move {
            let written = core.writer.write(caller, &*core.handles.handle(handle)?, offset, data).await;
            written.inspect(|bytes| measured.transferred(0, *bytes as usize))
        })
    }

    /// Works like [`Self::write`], but as the user root. Returns `None` if the data cannot be buffered without waiting.
    pub fn try_write(&self, offset: u64, data: &[u8]) -> Option<Result<u32, ClientError>> {
        let written = self.client.serving.core().try_write(caller((0, 0)), self.handle, offset, data)?;
        Some(written.inspect(|bytes| self.client.measure(Some(self.inode)).transferred(0, *bytes as usize)))
    }

    /// Turns a range into a hole or into zeros.
    pub fn allocate(&self, offset: u64, length: u64, mode: AllocateMode) -> Call<()> {
        self.run("fallocate", move |core, caller, file| async move {
            core.updates.allocate(caller, &file, (offset, length), mode, false).await
        })
    }

    /// Works like [`Self::allocate`] for several ranges at once, each given by its offset and length.
    pub fn allocate_ranges(&self, ranges: Vec<(u64, u64)>, mode: AllocateMode) -> Call<()> {
        self.run("fallocate", move |core, caller, file| async move {
            core.updates.allocate_ranges(caller, &file, ranges, mode, false).await
        })
    }

    /// Makes the earlier writes durable, like fsync(2).
    pub fn sync(&self) -> Call<()> {
        self.run("fsync", |core, caller, file| async move { core.writeback.sync(caller.request, &file).await })
    }

    /// Shares the blocks of up to `length` bytes of another file, from an offset on. Returns the number of bytes.
    pub fn share(&self, offset: u64, (source, start): (&Self, u64), length: u64) -> Call<u64> {
        let source = source.handle;
        self.run("copy", move |core, caller, file| async move {
            core.updates.copy_range(caller, (&*core.handles.handle(source)?, start), (&file, offset), length).await
        })
    }

    /// Shares the blocks of several whole files, each given by its offset in this file, its inode and its length. The
    /// requests are in flight together. Fails with `Stale` if a file has been deleted or is shorter.
    pub fn share_files(&self, sources: Vec<(u64, InodeId, u64)>) -> Call<()> {
        self.run("copy", move |core, caller, file| async move { core.updates.copy_files(caller, sources, &file).await })
    }

    /// Works like [`Self::share`] for a file in a snapshot.
    pub fn share_from_snapshot(&self, offset: u64, source: (SnapshotId, InodeId, u64), length: u64) -> Call<u64> {
        self.run("copy", move |core, caller, file| async move {
            core.updates.copy_from_snapshot(caller, source, (&file, offset), length).await
        })
    }

    /// Works like [`Self::share`] for the same range of a file in the trash.
    pub fn share_from_trash(&self, offset: u64, source: TrashKey, length: u64) -> Call<u64> {
        self.run("copy", move |core, caller, file| async move {
            core.updates.copy_from_trash(caller, source, (&file, offset), length).await
        })
    }

    /// Does what close(2) does before the file is closed, and reports the errors of earlier writes.
    pub fn flush(&self) -> Call<()> {
        self.run("flush", |core, caller, file| async move { core.writeback.flush(caller.request, &file).await })
    }

    fn run<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
        &self,
        what: &'static str,
        call: impl FnOnce(Arc<Filesystem>, Caller, Arc<FileHandle>) -> F + Send + 'static,
    ) -> Call<T> {
        let handle = self.handle;
        self.client.run(what, move |core, caller| async move {
            let file = core.handles.handle(handle)?;
            call(core, caller, file).await
        })
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.client.serving.release(self.handle);
    }
}
