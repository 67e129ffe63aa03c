//! Opens, reads and writes files.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{AllocateMode, Attributes};

use super::{Call, Client, caller};
use crate::cluster::ClientError;
use crate::filesystem::{Caller, Filesystem};
use crate::open_files::{FileHandle, OpenOptions};
use crate::snapshots::SnapshotFile;

/// An open file, which stays readable after it has been replaced or removed. Dropping this value closes the file, and
/// buffered writes are then stored in the background.
pub struct OpenFile {
    client: Client,
    handle: u64,
    /// The inode of the file.
    pub inode: InodeId,
}

impl Client {
    /// Opens a regular file for reading, and also for writing if `write` is set.
    pub fn open(&self, inode: InodeId, write: bool) -> Call<OpenFile> {
        let (client, options) = (self.clone(), OpenOptions { write, ..OpenOptions::default() });
        self.run("open", move |core, caller| async move {
            Ok(OpenFile { handle: core.open(caller, inode, options).await?, client, inode })
        })
    }

    /// Creates a file and opens it for writing. Fails with `Exists` if the name is in use.
    pub fn create(&self, parent: InodeId, name: Name, mode: u32) -> Call<(Attributes, OpenFile)> {
        let (client, options) = (self.clone(), OpenOptions { write: true, exclusive: true, ..OpenOptions::default() });
        self.run("create", move |core, caller| async move {
            let (made, handle) = core.create(caller, parent, name, mode, options).await?;
            Ok((made, OpenFile { client, handle, inode: made.inode }))
        })
    }

    /// Creates a file without a name, which inherits its group, its ACL and its replica count from the directory.
    pub fn create_unnamed(&self, directory: InodeId, mode: u32, umask: u32) -> Call<OpenFile> {
        let (client, options) = (self.clone(), OpenOptions { write: true, ..OpenOptions::default() });
        self.run("create", move |core, caller| async move {
            let (made, handle) = core.create_unnamed(Caller { umask, ..caller }, directory, mode, options).await?;
            Ok(OpenFile { client, handle, inode: made.inode })
        })
    }

    /// Reads `length` bytes of a file in a snapshot, or fewer at the end of the file. No other data is transferred.
    pub fn read_in_snapshot(&self, snapshot: SnapshotId, inode: InodeId, offset: u64, length: u32) -> Call<Vec<u8>> {
        self.run("read", move |core, caller| async move {
            // A file that has just been opened does not read ahead.
            let file = SnapshotFile::open(core.snapshots(), caller.request, snapshot, inode).await?;
            file.read(core.snapshots(), caller.request, offset, length).await
        })
    }
}

impl OpenFile {
    /// Reads `length` bytes, or fewer at the end of the file.
    pub fn read(&self, offset: u64, length: u32) -> Call<Vec<u8>> {
        self.run(
            "read",
            move |core, caller, file| async move { core.read(caller.request, &file, offset, length).await },
        )
    }

    /// Writes data, and returns the number of bytes that were written.
    pub fn write(&self, offset: u64, data: Bytes) -> Call<u32> {
        self.run("write", move |core, caller, file| async move { core.write(caller, &file, offset, data).await })
    }

    /// Works like [`Self::write`], but as the user root. Returns `None` if the data cannot be buffered without waiting.
    pub fn try_write(&self, offset: u64, data: &[u8]) -> Option<Result<u32, ClientError>> {
        self.client.serving.core().try_write(caller((0, 0)), self.handle, offset, data)
    }

    /// Turns a range into a hole or into zeros.
    pub fn allocate(&self, offset: u64, length: u64, mode: AllocateMode) -> Call<()> {
        self.run("fallocate", move |core, caller, file| async move {
            core.allocate(caller, &file, (offset, length), mode, false).await
        })
    }

    /// Shares the blocks of up to `length` bytes of another file, from an offset on. Returns the number of bytes.
    pub fn share(&self, offset: u64, (source, start): (&Self, u64), length: u64) -> Call<u64> {
        let source = source.handle;
        self.run("copy", move |core, caller, file| async move {
            core.copy_range(caller, (&*core.handle(source)?, start), (&file, offset), length).await
        })
    }

    /// Works like [`Self::share`] for a file in a snapshot.
    pub fn share_from_snapshot(&self, offset: u64, source: (SnapshotId, InodeId, u64), length: u64) -> Call<u64> {
        self.run("copy", move |core, caller, file| async move {
            core.copy_from_snapshot(caller, source, (&file, offset), length).await
        })
    }

    /// Does what close(2) does before the file is closed, and reports the errors of earlier writes.
    pub fn flush(&self) -> Call<()> {
        self.run("flush", |core, caller, file| async move { core.flush(caller.request, &file).await })
    }

    fn run<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
        &self,
        what: &'static str,
        call: impl FnOnce(Arc<Filesystem>, Caller, Arc<FileHandle>) -> F + Send + 'static,
    ) -> Call<T> {
        let handle = self.handle;
        self.client.run(what, move |core, caller| async move {
            let file = core.handle(handle)?;
            call(core, caller, file).await
        })
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.client.serving.release(self.handle);
    }
}
