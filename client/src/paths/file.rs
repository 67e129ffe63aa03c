//! Open files of a [`Client`](super::Client).

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::protocol::FsError;

use crate::calls::Calls;
use crate::cluster::ClientError;
use crate::filesystem::{Caller, Filesystem};
use crate::serving::Serving;

/// The size of the pieces into which a large read or write is split. It equals the size of the largest request that a
/// kernel sends.
const PIECE_BYTES: usize = 1 << 20;

/// The handle of a directory that is being listed.
pub(super) struct OpenDirectory {
    pub(super) serving: Arc<Serving>,
    pub(super) handle: u64,
}

impl Drop for OpenDirectory {
    fn drop(&mut self) {
        self.serving.release_directory(self.handle);
    }
}

/// An open file. The file stays readable if it is removed or replaced. Dropping this value closes the file, and
/// buffered writes are then stored in the background. Call [`Self::sync`] first to learn whether the writes succeeded.
pub struct File {
    calls: Calls,
    handle: u64,
}

impl File {
    pub(super) fn new(calls: Calls, handle: u64) -> Self {
        Self { calls, handle }
    }

    /// Reads `length` bytes, or fewer at the end of the file.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, ClientError> {
        let (handle, mut data) = (self.handle, Vec::new());
        while data.len() < length {
            let (at, wanted) = (offset + data.len() as u64, (length - data.len()).min(PIECE_BYTES));
            let read = move |core: Arc<Filesystem>, caller: Caller| async move {
                core.read(caller.request, &*core.handle(handle)?, at, wanted as u32).await
            };
            let piece = self.calls.run("read", read).await?;
            data.extend_from_slice(&piece);
            if piece.len() < wanted {
                break;
            }
        }
        Ok(data)
    }

    /// Writes all of `data`. After an error, a prefix of `data` may have been written.
    pub async fn write_at(&self, mut offset: u64, mut data: Bytes) -> Result<(), ClientError> {
        let handle = self.handle;
        while !data.is_empty() {
            let piece = data.slice(..data.len().min(PIECE_BYTES));
            let write = move |core: Arc<Filesystem>, caller| async move {
                let file = core.handle(handle)?;
                if !file.writable {
                    return Err(FsError::AccessDenied.into());
                }
                core.write(caller, &file, offset, piece).await
            };
            let written = self.calls.run("write", write).await?;
            offset += u64::from(written);
            data = data.slice(written as usize..);
        }
        Ok(())
    }

    /// Makes all earlier writes durable, as fsync(2) does.
    pub async fn sync(&self) -> Result<(), ClientError> {
        let handle = self.handle;
        let sync = move |core: Arc<Filesystem>, caller: Caller| async move {
            core.sync(caller.request, &*core.handle(handle)?).await
        };
        self.calls.run("fsync", sync).await
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.calls.serving.release(self.handle);
    }
}
